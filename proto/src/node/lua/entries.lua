-- The index lists the keys of leases and tombstones, all with score 0, so that a rejoin can page through them
-- by name.
local INDEX, ENDED = 'redfence:index:{redfence:node}', 'redfence:ended:{redfence:node}:'
local UNLISTED = 'redfence:unlisted:{redfence:node}'

local function prolong(key, life)
  if redis.call('PTTL', key) < life then redis.call('SET', key, '1', 'PX', string.format('%.0f', life)) end
end

-- Where the ACL denies sorted sets, UNLISTED outlives every key that the index lacks.
local function list(key, life)
  if type(redis.pcall('ZADD', INDEX, '0', key)) == 'table' then prolong(UNLISTED, life) end
end

local function is_owner(value)
  return type(value) == 'string' and #value == 32 and string.find(value, '^[0-9a-f]+$')
end
