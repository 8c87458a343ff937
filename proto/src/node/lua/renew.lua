-- If the node votes, raises the TTL of the owner's key. A TTL of 1 only checks.
-- KEYS: lock, node record. ARGV: owner, TTL in ms.
-- Returns 'ms_left epoch'; {0} absent; {0, 0, ms left, 0} another owner's; {-1} no vote; {-2} tombstone.
if redis.call('PTTL', ENDED .. ARGV[1]) ~= -2 then return {-2} end
local record = redis.call('HMGET', KEYS[2], 'vote', 'ttl')
if not record[1] then return {-1} end
local holder, left, ttl = redis.call('GET', KEYS[1]), redis.call('PTTL', KEYS[1]), tonumber(ARGV[2])
if holder ~= ARGV[1] then return holder and {0, 0, left, 0} or {0} end
if ttl > 1 then
  -- An equal TTL is written too, because WAIT covers only the writes of its own connection.
  if left <= ttl then
    redis.call('PEXPIRE', KEYS[1], ARGV[2])
    left = ttl
  end
  if ttl > (tonumber(record[2]) or 0) then redis.call('HSET', KEYS[2], 'ttl', ARGV[2]) end
  -- The key may come from a classic client or from release 0.2.0.
  if type(redis.pcall('ZRANK', INDEX, KEYS[1])) ~= 'number' then list(KEYS[1], left) end
end
return string.format('%.0f', math.max(left, 1)) .. ' ' .. record[1]
