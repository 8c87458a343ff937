-- Precedes acquire.lua when a portable lease's key is set again. Answers 0 if the lease may have ended.
-- Further KEYS: tombstone, timer. Further ARGV: the timer's remaining life in ms when the validity ends.
local timer = redis.call('PTTL', KEYS[4])
redis.call('DEL', KEYS[4])
if timer <= tonumber(ARGV[5]) or redis.call('GET', KEYS[3]) then return 0 end
