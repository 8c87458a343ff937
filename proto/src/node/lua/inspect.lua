-- Reads a lock.
-- KEYS: lock, node record. ARGV: field of the slot.
-- Returns {holder or nil, PTTL of the key, counter or nil}.
local record = redis.call('HMGET', KEYS[2], ARGV[1], 'floor')
return {redis.call('GET', KEYS[1]), redis.call('PTTL', KEYS[1]), record[1] or record[2]}
