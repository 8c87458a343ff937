-- Applies all steps or none. Each step has 17 arguments.
local operation, fenced, backend, purge_limit, dimension = unpack(ARGV, 5, 9)
if fenced == '1' and store[4] and store[4] ~= backend then return reply('other', store[4], backend) end

-- Whether a step ends the commit as a replay, or as a conflict that raises no mark.
local function ends_commit(s)
  if expired(s.entry) then return false end
  return fenced ~= '1' and s.expected ~= '' and s.expected ~= text(s.entry.version)
    or s.entry.version > 0 and redis.call('HEXISTS', s.entry.name, 'o:' .. operation) == 1
end

local steps, only_forgets, removal, stores, no_effect = {}, true, false, false, false
for at = 10, #ARGV, 17 do
  local s = {entry = load(ARGV[at]), index = text(#steps)}
  s.kind, s.value, s.expected, s.token, s.lock, s.embeddings, s.keeps_expiry, s.ttl, s.receipt, s.yields,
    s.version, s.created, s.updated, s.expires, s.stamped, s.successor = unpack(ARGV, at + 1, at + 16)
  if s.entry.evicted and (s.expected ~= '' or s.token ~= '') then return reply('evicted', ARGV[at]) end
  s.is_receipt = s.ttl ~= '' and string.sub(s.entry.key, 1, #RESERVED) == RESERVED
  only_forgets = only_forgets and s.kind == 'forget'
  stores = stores or s.kind == 'set' and not s.is_receipt
  removal = not stores and (removal or (s.kind == 'remove' or s.kind == 'forget') and indexed(s.entry.key))
  no_effect = no_effect or ends_commit(s)
  steps[#steps + 1] = s
end
-- A full server accepts removals, together with their expiring receipts.
preflight(not (only_forgets or removal or no_effect))
if fenced == '1' and not store[4] then redis.call('HSET', record, 'backend', backend) end
for _, s in ipairs(steps) do s.entry = settle(s.entry) end
purge(purge_limit)
expire_history(purge_limit, 1024 + #steps)

local replay = reply('replayed', false)
for _, s in ipairs(steps) do
  local done = redis.call('HMGET', s.entry.name, 'o:' .. operation, 'r:' .. operation)
  if done[1] then replay[3] = replay[3] or done[2] or '' end
  replay[#replay + 1] = done[1] or '0'
end
if replay[3] then return replay end

for _, s in ipairs(steps) do
  local seen = s.token ~= '' and fenced_by(s.entry, s.token, s.lock, s.successor)
  if seen then return reply('fenced', s.index, seen) end
end
for _, s in ipairs(steps) do
  if s.expected ~= '' and s.expected ~= text(s.entry.version) then
    return reply('conflict', s.index, text(s.entry.version), (content(s.entry)))
  end
end
for _, s in ipairs(steps) do
  if s.yields == '1' and (s.entry.reserved or 0) > now then return reply('reserved', s.index) end
end
local stored = dimension ~= '' and redis.call('HGET', record, 'dimension')
if dimension ~= '' and stored ~= dimension then
  purge(1024)
  if stored and redis.call('ZLEXCOUNT', embedded, '-', '+') > 0 then return reply('dimension', stored, dimension) end
  redis.call('HSET', record, 'dimension', dimension)
end

local function set(s, entry)
  local created, updated = tonumber(s.created) or entry.created or now, tonumber(s.updated) or now
  redis.call('HSET', entry.name, 'value', s.value, 'created', text(created), 'updated', text(updated))
  redis.call('ZADD', index, 0, entry.key)
  if s.embeddings == '' then
    if redis.call('HDEL', entry.name, 'embeddings') == 1 or entry.evicted then redis.call('ZREM', embedded, entry.key) end
  elseif s.embeddings ~= 'keep' then
    redis.call('HSET', entry.name, 'embeddings', s.embeddings)
    redis.call('ZADD', embedded, 0, entry.key)
  end
  local ttl = tonumber(s.ttl)
  if s.keeps_expiry ~= '1' then set_expiry(entry, tonumber(s.expires) or ttl and now + ttl, ttl) end
end

local function apply(s, entry)
  if s.kind == 'forget' then forget(entry) end
  if s.kind == 'forget' or s.kind == 'check' then return 0 end
  if s.kind == 'set' then set(s, entry) else remove(entry) end
  local version = math.max(entry.version + 1, tonumber(s.version))
  local old = redis.call('HGET', entry.name, slot(version))      -- the operation that leaves the window
  if old then redis.call('HDEL', entry.name, 'o:' .. old, 'r:' .. old) end
  redis.call('HSET', entry.name, 'version', text(version), slot(version), operation, 'o:' .. operation, text(version))
  -- A receipt takes its operations along when it expires.
  if not s.is_receipt or tonumber(s.ttl) > REMEMBERED_FOR then start_aging(entry.key, version) end
  if s.token ~= '' then redis.call('HSET', entry.name, 'fenced', text(version), 'f:' .. s.lock, text(version)) end
  if s.stamped == '1' then
    local stamp = steps[#steps].entry.version + 1
    for byte = 7, 0, -1 do s.receipt = s.receipt .. string.char(math.floor(stamp / 256 ^ byte) % 256) end
  end
  if s.receipt ~= '' then redis.call('HSET', entry.name, 'r:' .. operation, s.receipt) end
  if s.token ~= '' and entry.reserved then redis.call('HDEL', entry.name, 'reserved') end
  return version
end

count_write()
local out = reply('ok', '')
for _, s in ipairs(steps) do out[#out + 1] = text(apply(s, s.entry)) end
return out
