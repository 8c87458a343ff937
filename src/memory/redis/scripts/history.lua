-- Drops operations with age. Follows the prelude in the scripts that write, after a line that sets REMEMBERED_FOR.
--
-- Operations carry no time, so that clients of 0.3.0 can share them. Instead, the field `aging` of a value's hash holds
-- a time and a version: at that time, all operations up to that version have expired. `histories` orders the keys by
-- that time. An operation is therefore kept for one to two times REMEMBERED_FOR.

local function slot(version) return 's:' .. text(version % 1024) end

-- Schedules the expiry of the operations up to `version`, unless an earlier one is pending.
local function start_aging(key, version)
  if redis.call('HSETNX', values .. key, 'aging', deadline(now + REMEMBERED_FOR, text(version))) == 1 then
    redis.call('ZADD', histories, 0, deadline(now + REMEMBERED_FOR, key))
  end
end

-- Drops the operations up to version `last`. Returns their number.
local function drop_operations(name, last)
  local slots, dropped = {}, 0
  for version = math.max(1, last - 1023), last do slots[#slots + 1] = slot(version) end
  for at, operation in ipairs(redis.call('HMGET', name, unpack(slots))) do
    if operation and tonumber(redis.call('HGET', name, 'o:' .. operation) or 0) <= last then
      redis.call('HDEL', name, slots[at], 'o:' .. operation, 'r:' .. operation)
      dropped = dropped + 1
    end
  end
  return dropped
end

-- Examines up to `limit` keys, and stops early after `slots` slots. Returns the number of dropped operations, and
-- whether more keys may be due.
local function expire_history(limit, slots)
  local members, dropped = due(limit, histories), 0
  for _, member in ipairs(members) do
    if slots <= 0 then return dropped, true end
    redis.call('ZREM', histories, member)
    local key = string.sub(member, 17)
    local aging, version = unpack(redis.call('HMGET', values .. key, 'aging', 'version'))
    -- A client of 0.3.0 leaves the member behind when it forgets the key.
    if aging and string.sub(aging, 1, 16) == string.sub(member, 1, 16) then
      local last = tonumber(string.sub(aging, 17))
      dropped, slots = dropped + drop_operations(values .. key, last), slots - math.min(last, 1024)
      redis.call('HDEL', values .. key, 'aging')
      if tonumber(version) > last then start_aging(key, tonumber(version)) end
    end
  end
  return dropped, #members == tonumber(limit)
end

