-- Precedes acquire.lua on a single node whose scripts cannot see a failover, and takes its KEYS and ARGV.
-- Raises the counter of a free lock to the server's clock in microseconds, as a grant of another lock in the
-- slot could.
do
  local time, node = redis.pcall('TIME'), redis.call('HMGET', KEYS[2], 'vote', ARGV[3], 'floor', 'high', 'restarts')
  local now, number, high = time[1] and time[1] * 1e6 + time[2], tonumber(node[2] or node[3]), tonumber(node[4])
  if now and number and high and node[1] and node[5] ~= 'trusted' and number < now and now < 9e15
    and redis.call('PTTL', KEYS[1]) == -2 then
    redis.call('HSET', KEYS[2], ARGV[3], string.format('%.0f', now), 'high', string.format('%.0f', math.max(now, high)))
  end
end
