-- Runs renew.lua for several leases, in order. The `batch` module describes the reply.
-- KEYS: n locks, node record. ARGV: n owners, TTL in ms (above 1).
local n = #KEYS - 1
local record, ttl = redis.pcall('HMGET', KEYS[n + 1], 'vote', 'ttl'), tonumber(ARGV[n + 1])
if not (record[1] and ttl and ttl > 1) then return -3 end
local tombstones = {unpack(KEYS)}
for i = 1, n do tombstones[i] = ENDED .. ARGV[i] end
local holders, is_clear = values(n), are_absent(tombstones, n)

local reply, entries, size = {record[1]}, {}, 0
for i = 1, n do
  local left, ended, answer = redis.call('PTTL', KEYS[i]), is_clear and -2 or redis.pcall('PTTL', tombstones[i])
  if ended ~= -2 then
    answer = type(ended) == 'number' and {-2} or -3
  elseif holders[i] ~= ARGV[i] then
    answer = type(holders[i]) == 'string' and {0, 0, left, 0} or left == -2 and {0} or -3
  else
    if left <= ttl then redis.call('PEXPIRE', KEYS[i], ARGV[n + 1]) end
    if left > ttl then answer = string.format('%.0f', left) .. ' ' .. record[1] end
    entries[size + 1], entries[size + 2], size = '0', KEYS[i], size + 2
  end
  if answer then reply[#reply + 1], reply[#reply + 2] = i, answer end
end
if size == 0 then return reply end

if ttl > (tonumber(record[2]) or 0) then redis.call('HSET', KEYS[n + 1], 'ttl', ARGV[n + 1]) end
if type(redis.pcall('ZADD', INDEX, unpack(entries))) == 'table' then
  for at = 2, size, 2 do
    local key = entries[at]
    if type(redis.pcall('ZRANK', INDEX, key)) ~= 'number' then list(key, redis.call('PTTL', key)) end
  end
end
return reply
