-- Tell what this node knows of a lock. Changes nothing.
-- KEYS: lock, node record. ARGV: field of the slot.
-- Answers {holder or nil, ms left, number or nil}; ms left as PTTL tells it.
local record = redis.call('HMGET', KEYS[2], ARGV[1], 'floor')
return {redis.call('GET', KEYS[1]), redis.call('PTTL', KEYS[1]), record[1] or record[2]}
