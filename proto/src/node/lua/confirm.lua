-- If the owner has the key, raises the counter of its slot to at least the requested value.
-- KEYS: lock, node record. ARGV: owner, counter, field of the slot.
-- Returns 'counter epoch'; {0} if the key is absent or another owner's; {-1} if the node has no vote.
local record = redis.call('HMGET', KEYS[2], 'vote', ARGV[3], 'floor', 'high')
if not record[1] then return {-1} end
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return {0} end
local number, high, asked = tonumber(record[2] or record[3]), tonumber(record[4]), tonumber(ARGV[2])
if not (number and high) then return redis.error_reply('NOTANUMBER in the node record') end
if asked > 9007199254740991 then return redis.error_reply('EXHAUSTED the numbers end at 2^53 - 1') end
asked = math.min(asked, number + 4294967296)                           -- at most as far ahead as a hint may be
if asked > number then                                                 -- never lowers; the client compares
  number = asked
  redis.call('HSET', KEYS[2], ARGV[3], string.format('%.0f', number))
  if number > high then
    redis.call('HSET', KEYS[2], 'high', string.format('%.0f', math.min(number + 4096, 9007199254740991)))
  end
end
return string.format('%.0f', number) .. ' ' .. record[1]
