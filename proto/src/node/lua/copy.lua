-- Follows the handshake. Reads or writes one page of entries for a rejoin. Further ARGV is one of:
--   read EPOCH COUNT AFTER        returns {ms of quarantine, the next AFTER or nil at the end,
--                                 {{key, value, ms left}, ..}}
--   review EPOCH COUNT AFTER      the same at a claimed node
--   write EPOCH QUARANTINE KEY VALUE TTL ..      a TTL of 0 deletes; returns 1
-- The owners of a conflict value precede it, as entries of the same key.
-- Returns nil unless the node votes in that epoch, for `read`, or else is claimed for it.
local step, epoch = ARGV[2], ARGV[3]
local claimed = not record.vote and record.claim == epoch
if not (step ~= 'read' and claimed or step == 'read' and record.vote == epoch) then return false end

-- CONFLICTS maps a lock to the owners of its conflict value, each followed by a space. Release 0.4.0 writes
-- that value without updating the hash. It does advance `progress`, and its admission clears the record, so
-- the hash is valid only while the field `conflicts` equals `progress`.
local CONFLICT, CONFLICTS = '0000000072668e600000000000000000', 'redfence:conflicts:{redfence:node}'
local has_lists = record.conflicts == (record.progress or '0')
if claimed then
  set('progress', string.format('%.0f', (tonumber(record.progress) or 0) + 1))
  set('conflicts', has_lists and record.progress)
end

local function set_owners(name, owners, life)
  if not record.conflicts then redis.call('DEL', CONFLICTS) end
  if owners == '' then return redis.call('HDEL', CONFLICTS, name) end
  set('conflicts', record.progress)
  redis.call('HSET', CONFLICTS, name, owners)
  if redis.call('PTTL', CONFLICTS) < tonumber(life) then redis.call('PEXPIRE', CONFLICTS, life) end
end

local function is_entry(name, value, left)
  return left >= 0 and (is_owner(value) or type(value) == 'string' and string.sub(name, 1, #ENDED) == ENDED)
end

if step == 'write' then
  if ARGV[4] ~= '0' then prolong(QUARANTINE, tonumber(ARGV[4])) end
  local owners = ''
  for at = 5, #ARGV, 3 do
    local name, value, life = ARGV[at], ARGV[at + 1], tonumber(ARGV[at + 2])
    if value == CONFLICT then set_owners(name, owners, ARGV[at + 2]) end
    owners = value ~= CONFLICT and life > 0 and ARGV[at + 3] == name and owners .. value .. ' ' or ''
    local held, left = redis.pcall('GET', name), redis.call('PTTL', name)
    if left ~= -2 and not is_entry(name, held, left) then
      if life > 0 then return redis.error_reply('OCCUPIED the key ' .. name .. ' is a held lock, but has other data here') end
    elseif life == 0 then
      redis.call('DEL', name)
      redis.pcall('ZREM', INDEX, name)
    elseif left < life or is_owner(held) and held ~= value then        -- a tombstone keeps its first ending
      redis.call('SET', name, not is_owner(value) and held or value, 'PX', ARGV[at + 2])
      list(name, life)
    else
      list(name, left)
    end
  end
  return 1
end

if record.scan then return false end                                   -- the index lacks the leases of older clients
local count, after, first, entries = tonumber(ARGV[4]), ARGV[5], 0, {}
-- Entries that cannot be listed or read are reported as a quarantine, which the admitted node then waits out.
local quarantine = math.max(redis.call('PTTL', QUARANTINE), redis.call('PTTL', UNLISTED), -1) + 1
local function unreadable() quarantine = math.max(quarantine, tonumber(record.ttl) or 0) end

-- Adds the entry of this name to the page. Returns false if the ACL denies the key.
local function add(name)
  local left = redis.pcall('PTTL', name)
  if type(left) ~= 'number' then return false end
  local value = left ~= -2 and redis.pcall('GET', name)
  if left == -2 then redis.pcall('ZREM', INDEX, name) end
  if not is_entry(name, value, left) then return true end
  local owners = value == CONFLICT and has_lists and redis.call('HMGET', CONFLICTS, name)[1] or ''
  for owner in string.gmatch(owners, '%x+') do entries[#entries + 1] = {name, owner, left + 1} end
  entries[#entries + 1] = {name, value, left + 1}
  return true
end

-- The index keeps the names of expired keys. SCAN returns only keys that exist, including those that the ACL
-- denies, so a read that meets a denied name begins again with SCAN. Returns a page, or false if SCAN or INFO
-- is denied. A cursor names its incarnation, because a node whose restarts are trusted keeps its vote but not
-- its order of keys.
local CURSOR = 'redfence:cursor:'
local function scan(cursor)
  local page = redis.pcall('SCAN', cursor, 'COUNT', count)
  if page.err or not life then return false end
  entries = {}
  for _, name in ipairs(page[2]) do
    local rank = redis.pcall('ZRANK', INDEX, name)
    if type(rank) == 'table' or rank and not add(name) then unreadable() end
  end
  return {quarantine, page[1] ~= '0' and CURSOR .. page[1] .. ' ' .. life, entries}
end
if string.sub(after, 1, #CURSOR) == CURSOR then
  local cursor, incarnation = string.match(after, '(%d+) (.*)')
  return incarnation == life and scan(cursor)
end

if after ~= '' then
  first = redis.call('ZRANK', INDEX, after)
  if first then
    first = first + 1
  else                                                                 -- the name is gone: find its former rank
    redis.call('ZREM', INDEX, after)
    redis.call('ZADD', INDEX, '0', after)
    first = redis.call('ZRANK', INDEX, after)
    redis.call('ZREM', INDEX, after)
  end
end
local names = redis.call('PTTL', INDEX) == -2 and {} or redis.pcall('ZRANGE', INDEX, first, first + count - 1)
local is_denied = false
for _, name in ipairs(names) do is_denied = not add(name) or is_denied end
local scanned = is_denied and scan('0')
if scanned then return scanned end
if is_denied or names.err then unreadable() end
return {quarantine, names[count] or false, entries}
