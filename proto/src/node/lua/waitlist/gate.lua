-- Follows the function `grant`. Refuses a free lock while it is another waiter's turn. A further ARGV is the
-- caller's entry, or '*' to ignore the list. Returns as `grant`, or {0, 0, ms left of the turn, 0}.
local member = ARGV[5]
if member == '*' then return grant() end
local current = redis.pcall('GET', turn)
current = type(current) == 'string' and string.match(current, '^%d+ (.*)')
if current and current ~= member and redis.call('PTTL', KEYS[1]) == -2
  and (not KEYS[2] or redis.call('HMGET', KEYS[2], 'vote')[1]) then
  return {0, 0, redis.call('PTTL', turn), 0}
end
local answer = grant()
if member and (type(answer) == 'string' or answer and answer.ok) then
  if current == member then redis.call('DEL', turn) else redis.pcall('ZREM', list, member) end
end
return answer
