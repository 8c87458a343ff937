-- Indexes the leases of release 0.3.0 and gives them the current mark, which ends the extensions of its
-- clients.
-- KEYS: node record, then candidates. ARGV: FROM, TO, then the field of each candidate's slot. FROM and TO
-- are the SCAN cursors before and after this page. FROM may also be the owner value of one known lease, or
-- 'denied' without SCAN.
-- Returns the cursor to continue from, or nil when the scan is complete.
local record = redis.call('HMGET', KEYS[1], 'scan', 'vote', 'cluster', 'ttl', 'version')
local from, longest = ARGV[1], tonumber(record[4]) or 0
if record[5] ~= '3' then return false end

-- An application can store an owner value too. A lease has a TTL that was granted, and its slot has a
-- counter, unless a rejoin has reset the counters.
local function is_lease(value, left, slot)
  if is_owner(from) then return value == from end
  return left <= longest and (record[2] ~= record[3] or redis.call('HMGET', KEYS[1], slot)[1])
end

for at = 2, #KEYS do
  local name = KEYS[at]
  local value = redis.pcall('STRLEN', name) == 32 and redis.call('GET', name)
  local left = is_owner(value) and string.sub(value, 9, 16) == '72668e60' and redis.call('PTTL', name)
  if left and left >= 0 and is_lease(value, left, ARGV[at + 1]) then
    local conflict = value == '0000000072668e600000000000000000'
    local converted = conflict and value or string.sub(value, 1, 15) .. '2' .. string.sub(value, 17)
    redis.call('DEL', name)
    if conflict or redis.call('PTTL', ENDED .. value) == -2 then
      local life, label = string.format('%.0f', left + 1), redis.call('GET', 'redfence:label:' .. value)
      redis.call('SET', name, converted, 'PX', life)
      list(name, left + 1)
      if label then redis.call('SET', 'redfence:label:' .. converted, label, 'PX', life) end
    end
  end
end

if not record[1] or from ~= record[1] and from ~= 'denied' then return record[1] end
redis.call('HDEL', KEYS[1], 'scan')
if from == 'denied' then
  if longest > 1 then prolong(UNLISTED, longest) end
elseif ARGV[2] ~= '0' then
  redis.call('HSET', KEYS[1], 'scan', ARGV[2])
  return ARGV[2]
end
return false
