-- Sets the lock key if it is absent, indexes it, and raises the counter of its slot.
-- KEYS: lock, node record. ARGV: owner, TTL in ms, field of the slot, hint (-1 for a restoration).
-- Returns 'counter epoch' if granted; {0, counter, ms left, 1 if this owner has it} if the key exists; {0} if
-- the owner has a tombstone; {-1} if the node has no vote, or is in quarantine.
local record = redis.call('HMGET', KEYS[2], 'vote', ARGV[3], 'high', 'ttl', 'quarantine')
if not record[1] then return {-1} end
if record[5] and ARGV[4] ~= '-1' then
  if redis.call('PTTL', 'redfence:quarantine:{redfence:node}') ~= -2 then return {-1} end
  redis.call('HDEL', KEYS[2], 'quarantine')
end
if redis.call('PTTL', 'redfence:ended:{redfence:node}:' .. ARGV[1]) ~= -2 then return {0} end
-- An unused slot starts at the floor, which is read only then: each field read or formatted takes time.
local number, high = tonumber(record[2] or redis.call('HMGET', KEYS[2], 'floor')[1]), tonumber(record[3])
if not (number and high) then return redis.error_reply('NOTANUMBER in the node record') end
local raised, hint = number + 1, tonumber(ARGV[4])
if hint > raised and hint - raised <= 4294967296 then raised = hint end
local exhausted = not (raised > 0 and raised <= 9007199254740991)      -- 2^53 - 1: doubles are exact up to here
if exhausted or not redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then
  local holder = redis.call('GET', KEYS[1])                            -- another type is an error, not a holder
  if not holder then return redis.error_reply('EXHAUSTED the numbers end at 2^53 - 1') end
  local left = redis.call('PTTL', KEYS[1])
  if left == -1 then return redis.error_reply('NOTTL the key has no TTL: it is not a lock') end
  return {0, number, left, holder == ARGV[1] and 1 or 0}
end
if type(redis.pcall('ZADD', 'redfence:index:{redfence:node}', '0', KEYS[1])) == 'table'
  and redis.call('PTTL', 'redfence:unlisted:{redfence:node}') < tonumber(ARGV[2]) then  -- `list` of entries.lua, without a closure
  redis.call('SET', 'redfence:unlisted:{redfence:node}', '1', 'PX', ARGV[2])
end
if tonumber(ARGV[2]) > (tonumber(record[4]) or 0) then redis.call('HSET', KEYS[2], 'ttl', ARGV[2]) end
local text = raised == hint and ARGV[4] or string.format('%.0f', raised)  -- an integer, never in exponent form
if raised > high then
  redis.call('HSET', KEYS[2], ARGV[3], text, 'high', string.format('%.0f', math.min(raised + 4096, 9007199254740991)))
else
  redis.call('HSET', KEYS[2], ARGV[3], text)
end
return text .. ' ' .. record[1]
