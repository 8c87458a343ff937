-- The waiters that are still listening, in order. Writes no key.
-- KEYS: lock. ARGV: the largest number of entries. Returns {entry, ticket, ..}.
local waiters = {}
local function add(member, ticket)
  if member and tell(member, 'ping', '') then
    waiters[#waiters + 1] = member
    waiters[#waiters + 1] = ticket
  end
end
local ticket, current = string.match(redis.call('GET', turn) or '', '^(%d+) (.*)')
add(current, ticket)
if redis.call('PTTL', list) ~= -2 then
  local listed = redis.call('ZRANGE', list, 0, ARGV[1] - 1, 'WITHSCORES')
  for at = 1, #listed, 2 do add(listed[at], listed[at + 1]) end
end
return waiters
