-- Begins every batch. The ACL need not allow EXISTS or MGET: without them, each key is read separately.
local redis, KEYS, ARGV, unpack = redis, KEYS, ARGV, unpack

-- Redis 7 can check a permission without logging a denial.
local function allows(command)
  return not redis.acl_check_cmd or redis.acl_check_cmd(command, KEYS[1])
end

-- True only if none of the first `count` keys exists.
local function are_absent(keys, count)
  return allows('EXISTS') and redis.pcall('EXISTS', unpack(keys, 1, count)) == 0
end

-- The values of the first `count` KEYS. A key that is absent or of another type has no string.
local function values(count)
  local found = allows('MGET') and redis.pcall('MGET', unpack(KEYS, 1, count))
  if found and not found.err then return found end
  found = {}
  for i = 1, count do found[i] = redis.pcall('GET', KEYS[i]) end
  return found
end
