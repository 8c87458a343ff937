-- Runs acquire.lua for several newcomers, in order. The `batch` module describes the reply.
-- KEYS: n locks, node record. ARGV: n owners, n slot fields, n hints, TTL in ms.
local n = #KEYS - 1
local record = redis.pcall('HMGET', KEYS[n + 1], 'vote', 'quarantine', 'high', 'floor', 'ttl', unpack(ARGV, n + 1, 2 * n))
if not record[1] or record[2] then return -3 end

-- Copying a table allocates its array once. Arithmetic parses a number once, and `tonumber` twice.
local numbers, names, ttl = {unpack(ARGV)}, {unpack(ARGV)}, ARGV[3 * n + 1]
local is_numeric, high, life = pcall(function()
  for i = 1, n do
    numbers[i], numbers[n + i] = (record[i + 5] or record[4]) + 0, ARGV[2 * n + i] + 0
    names[i], names[n + i] = 'redfence:turn:' .. KEYS[i], ENDED .. ARGV[i]
  end
  return record[3] + 0, ttl + 0
end)
if not is_numeric then return -3 end
local is_clear = are_absent(names, 2 * n)

local reply, fields, entries, size, written, top = {record[1]}, {unpack(ARGV)}, {unpack(ARGV)}, 0, {}
for i = 1, n do
  local key, field, text, hint, answer = KEYS[i], ARGV[n + i], ARGV[2 * n + i], numbers[n + i]
  local number = written[field] or numbers[i]
  local raised = number + 1
  if hint > raised and hint - raised <= 4294967296 then raised = hint end
  if not is_clear and (redis.pcall('PTTL', names[i]) ~= -2 or redis.pcall('PTTL', names[n + i]) ~= -2) then
    answer = -3
  elseif raised > 0 and raised <= 9007199254740991 and redis.call('SET', key, ARGV[i], 'NX', 'PX', ttl) then
    if raised ~= hint then
      text = string.format('%.0f', raised)
      answer = text .. ' ' .. record[1]
    end
    if raised > high then
      top = string.format('%.0f', math.min(raised + 4096, 9007199254740991))
      high = top + 0
    end
    size = size + 2
    fields[size - 1], fields[size], entries[size - 1], entries[size], written[field] = field, text, '0', key, text
  else
    local holder, left = redis.pcall('GET', key), redis.call('PTTL', key)
    answer = type(holder) == 'string' and left ~= -1 and {0, number + 0, left, holder == ARGV[i] and 1 or 0} or -3
  end
  if answer then reply[#reply + 1], reply[#reply + 2] = i, answer end
end
if size == 0 then return reply end

-- Redis searches a small sorted set linearly. A member of more than 64 bytes makes it a skip list until it is empty.
local long = size >= 16 and INDEX .. INDEX .. INDEX
if long and redis.pcall('ZADD', INDEX, '0', long) ~= 1 then long = false end
if type(redis.pcall('ZADD', INDEX, unpack(entries, 1, size))) == 'table' then prolong(UNLISTED, life) end
if long then redis.pcall('ZREM', INDEX, long) end
if life > (tonumber(record[5]) or 0) then redis.call('HSET', KEYS[n + 1], 'ttl', ttl) end
if top then fields[size + 1], fields[size + 2], size = 'high', top, size + 2 end
redis.call('HSET', KEYS[n + 1], unpack(fields, 1, size))
return reply
