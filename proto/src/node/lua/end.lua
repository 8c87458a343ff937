-- Runs after `vote` and `release` are defined. Releases the key and leaves a tombstone for its owner.
-- KEYS: lock, node record. ARGV: those of `release`, the lease's TTL in ms, 'released' or 'broken', then an
-- epoch in which no tombstone is needed, or 'always', or 'classic'.
-- Returns 'ms epoch': the key's remaining TTL or 0, and the epoch or 0. Without a tombstone, as `release`.
local left = redis.call('PTTL', KEYS[1])
left = release() == 1 and math.max(left, 1) or 0
local tombstone, life = ENDED .. ARGV[1], math.max(left, tonumber(ARGV[4])) + 90000
life = math.max(life, redis.call('PTTL', tombstone))
redis.call('SET', tombstone, redis.call('GET', tombstone) or ARGV[5], 'PX', string.format('%.0f', life))
if ARGV[6] ~= 'classic' then list(tombstone, life) end
return string.format('%.0f', left) .. ' ' .. (vote or '0')
