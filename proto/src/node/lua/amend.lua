-- An operator's change to a voting node: raises every token counter to a floor, and can declare restarts
-- safe. Counters only rise, as they do when another lock of the same slot is granted.
-- KEYS: node record. ARGV: floor, 1 to trust restarts. Returns 1, or 0 if the node does not vote.
local key, floor = KEYS[1], tonumber(ARGV[1])
local node = redis.call('HMGET', key, 'vote', 'floor', 'high')
if not node[1] then return 0 end
if floor > tonumber(node[3]) then redis.call('HSET', key, 'high', ARGV[1]) end
if floor > tonumber(node[2]) then
  for first = 0, 16383, 256 do
    local fields = {}
    for slot = first, first + 255 do fields[#fields + 1] = 'n' .. slot end
    for at, number in ipairs(redis.call('HMGET', key, unpack(fields))) do
      if number and tonumber(number) < floor then redis.call('HSET', key, fields[at], ARGV[1]) end
    end
  end
  redis.call('HSET', key, 'floor', ARGV[1])
end
if ARGV[2] == '1' then redis.call('HSET', key, 'restarts', 'trusted') end
return 1
