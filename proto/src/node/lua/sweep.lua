-- Removes the names of expired keys from the next page of the index. KEYS: node record. ARGV: size of the
-- page.
local CURSOR, count = 'redfence:sweep:{redfence:node}', tonumber(ARGV[1])
local first = tonumber(redis.call('GET', CURSOR)) or 0
local names, kept = redis.call('ZRANGE', INDEX, first, first + count - 1), 0
for _, name in ipairs(names) do
  if redis.pcall('PTTL', name) == -2 then redis.call('ZREM', INDEX, name) else kept = kept + 1 end
end
if #names == count then
  redis.call('SET', CURSOR, string.format('%.0f', first + kept), 'PX', '86400000')
elseif first > 0 then
  redis.call('DEL', CURSOR)
end
-- Makes the index a skip list, as acquire_many.lua does, so that single grants need not check its size.
local long = INDEX .. INDEX .. INDEX
if kept >= 8 and redis.pcall('ZADD', INDEX, '0', long) == 1 then redis.pcall('ZREM', INDEX, long) end
return #names - kept
