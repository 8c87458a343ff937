local redis, KEYS, ARGV, tonumber = redis, KEYS, ARGV, tonumber
if ARGV[5] or redis.pcall('GET', 'redfence:turn:' .. KEYS[1]) then
local function grant()
-- Set the lock key if it is absent and raise the number of its slot. Uncontended: three commands.
-- KEYS: lock, node record. ARGV: owner, TTL in ms, field of the slot, hint.
-- Answers 'number epoch' mine; {0, number, ms left, 1 if this owner has it} taken; {-1} empty: the node does not vote.
local record = redis.call('HMGET', KEYS[2], 'epoch', ARGV[3], 'high')
if not record[1] then return {-1} end
-- A slot begins at the floor. Every field read, and every number made into a text, takes a node measurable time.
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
local text = raised == hint and ARGV[4] or string.format('%.0f', raised)  -- an integer, never in exponent form
if raised > high then
  redis.call('HSET', KEYS[2], ARGV[3], text, 'high', string.format('%.0f', math.min(raised + 4096, 9007199254740991)))
else
  redis.call('HSET', KEYS[2], ARGV[3], text)
end
return text .. ' ' .. record[1]
end
-- The wait list and the turn of the lock KEYS[1]. They are not in KEYS, so that a user who may not touch them
-- can still lock.
local list, turn = 'redfence:waiters:' .. KEYS[1], 'redfence:turn:' .. KEYS[1]
-- Follows the function `grant`. Refuses a free lock while it is another waiter's turn.
-- A further ARGV is the caller's entry, or '*' to ignore the list. Answers as `grant`, or {0, 0, ms left of the turn, 0}.
local member = ARGV[5]
if member == '*' then return grant() end
local current = redis.pcall('GET', turn)
current = type(current) == 'string' and string.match(current, '^%d+ (.*)')
if current and current ~= member and redis.call('PTTL', KEYS[1]) == -2
  and (not KEYS[2] or redis.call('HMGET', KEYS[2], 'epoch')[1]) then
  return {0, 0, redis.call('PTTL', turn), 0}
end
local answer = grant()
if member and (type(answer) == 'string' or answer and answer.ok) then
  if current == member then redis.call('DEL', turn) else redis.pcall('ZREM', list, member) end
end
return answer
end
-- Set the lock key if it is absent and raise the number of its slot. Uncontended: three commands.
-- KEYS: lock, node record. ARGV: owner, TTL in ms, field of the slot, hint.
-- Answers 'number epoch' mine; {0, number, ms left, 1 if this owner has it} taken; {-1} empty: the node does not vote.
local record = redis.call('HMGET', KEYS[2], 'epoch', ARGV[3], 'high')
if not record[1] then return {-1} end
-- A slot begins at the floor. Every field read, and every number made into a text, takes a node measurable time.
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
local text = raised == hint and ARGV[4] or string.format('%.0f', raised)  -- an integer, never in exponent form
if raised > high then
  redis.call('HSET', KEYS[2], ARGV[3], text, 'high', string.format('%.0f', math.min(raised + 4096, 9007199254740991)))
else
  redis.call('HSET', KEYS[2], ARGV[3], text)
end
return text .. ' ' .. record[1]
