-- Returns the name, value and remaining TTL of each key whose value has the length of an owner value.
local locks = {}
for _, key in ipairs(KEYS) do
  if redis.pcall('STRLEN', key) == 32 then
    locks[#locks + 1] = { key, redis.call('GET', key), redis.call('PTTL', key) }
  end
end
return locks
