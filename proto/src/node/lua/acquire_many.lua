-- Runs acquire.lua for several unlisted clients, in order. The `batch` module describes the reply.
-- KEYS: n locks, node record. ARGV: n owners, n slot fields, hint, TTL in ms.
local n = #KEYS - 1
local record = redis.pcall('HMGET', KEYS[n + 1], 'vote', 'quarantine', 'high', 'floor', 'ttl', unpack(ARGV, n + 1, 2 * n))
local proposal, ttl = ARGV[2 * n + 1], ARGV[2 * n + 2]
local hint, life, high = tonumber(proposal), tonumber(ttl), tonumber(record[3])
if not (record[1] and high and hint and life) or record[2] then return -3 end

-- Copying a table allocates its array once.
local names = {unpack(ARGV)}
for i = 1, n do names[i], names[n + i] = 'redfence:turn:' .. KEYS[i], ENDED .. ARGV[i] end
local is_clear = are_absent(names, 2 * n)

local call, reply, fields, entries, size, written, top = redis.call, {record[1]}, {unpack(ARGV)}, {unpack(ARGV)}, 0, {}
local parsed, number, raised, text
for i = 1, n do
  local key, field, answer = KEYS[i], ARGV[n + i]
  local stored = written[field] or record[i + 5] or record[4]
  if stored ~= parsed then                                             -- counters that one batch has written are equal
    parsed, number = stored, tonumber(stored)
    raised = number and (hint > number and hint - number <= 4294967297 and hint or number + 1)
    text = raised and (raised == hint and proposal or string.format('%.0f', raised))
  end
  if not number or not is_clear and (redis.pcall('PTTL', names[i]) ~= -2 or redis.pcall('PTTL', names[n + i]) ~= -2) then
    answer = -3
  elseif raised > 0 and raised <= 9007199254740991 and call('SET', key, ARGV[i], 'NX', 'PX', ttl) then
    if raised ~= hint then answer = text .. ' ' .. record[1] end
    if raised > high then
      top = string.format('%.0f', math.min(raised + 4096, 9007199254740991))
      high = top + 0
    end
    size = size + 2
    fields[size - 1], fields[size], entries[size - 1], entries[size], written[field] = field, text, '0', key, text
  else
    local holder, left = redis.pcall('GET', key), call('PTTL', key)
    answer = type(holder) == 'string' and left ~= -1 and {0, number, left, holder == ARGV[i] and 1 or 0} or -3
  end
  if answer then reply[#reply + 1], reply[#reply + 2] = i, answer end
end
if size == 0 then return reply end

-- Redis searches a small sorted set linearly. A member of more than 64 bytes makes it a skip list until it is
-- empty.
local long = size >= 16 and INDEX .. INDEX .. INDEX
if long and redis.pcall('ZADD', INDEX, '0', long) ~= 1 then long = false end
if type(redis.pcall('ZADD', INDEX, unpack(entries, 1, size))) == 'table' then prolong(UNLISTED, life) end
if long then redis.pcall('ZREM', INDEX, long) end
if life > (tonumber(record[5]) or 0) then redis.call('HSET', KEYS[n + 1], 'ttl', ttl) end
if top then fields[size + 1], fields[size + 2], size = 'high', top, size + 2 end
redis.call('HSET', KEYS[n + 1], unpack(fields, 1, size))
return reply
