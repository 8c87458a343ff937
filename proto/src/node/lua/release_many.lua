-- Follows the function `single`, which is the script for one release. The `batch` module describes the reply.
-- KEYS: n locks. ARGV: n owners, notice. To require an epoch, add the node record to KEYS, and 'epoch' EPOCH
-- to ARGV.
local n, lists = #KEYS, {unpack(KEYS)}
if ARGV[n + 2] then
  if redis.pcall('HMGET', KEYS[n], 'vote')[1] ~= ARGV[n + 2] then return -3 end
  n = n - 1
end
for i = 1, n do lists[i] = 'redfence:waiters:' .. KEYS[i] end
local holders, is_clear = values(n), are_absent(lists, n)

-- Locks without waiters are deleted together.
local locks, size, deleter = {unpack(KEYS)}, 0, {}
for i = 1, n do
  local key = KEYS[i]
  if holders[i] == ARGV[i] and not deleter[key] and (is_clear or redis.pcall('PTTL', lists[i]) == -2) then
    size = size + 1
    locks[size], deleter[key] = key, i
  end
end
if size > 0 then
  redis.call('DEL', unpack(locks, 1, size))
  redis.pcall('ZREM', 'redfence:index:{redfence:node}', unpack(locks, 1, size))
end

-- A namespace lengthens this literal. It then begins every lock key, and is no part of the channel.
local prefix, try, notice, reply = #'redfence:lock:', redis.pcall, ARGV[n + 1], {'0'}
for i = 1, n do
  local key = KEYS[i]
  local channel = 'redfence:released:' .. (prefix > 14 and string.sub(key, prefix + 1) or key)
  if deleter[key] == i then
    try('PUBLISH', channel, notice)
  else
    local answer = type(try('GET', key)) == 'table' and -3 or single({key}, {ARGV[i], channel, notice})
    if answer ~= 1 then reply[#reply + 1], reply[#reply + 2] = i, answer end
  end
end
return reply
