-- The less frequent requests. The first argument selects one.
local requests = {}

function requests.ready()
  redis.call('ZADD', index, 0, '')
  return reply('ok', redis.call('HGET', record, 'loss'))
end

function requests.backend()
  return reply('ok', store[4])
end

-- Every mark belongs to a generation, so a new generation ends them all.
function requests.change_backend(from, to)
  if store[4] == to then return reply('ok') end
  if store[4] and store[4] ~= from then return reply('other', store[4], from) end
  count_write()
  redis.call('HSET', record, 'backend', to, 'generation', text(generation + 1))
  return reply('ok')
end

-- Returns null if too many expired keys would have to be subtracted.
function requests.count(from, to, prefix)
  local count, members = redis.call('ZLEXCOUNT', index, from == '' and '(' or '[' .. from, '(' .. to), due(1000)
  for _, member in ipairs(members) do
    local key = string.sub(member, 17)
    local hidden = #prefix < #RESERVED and string.sub(key, 1, #RESERVED) == RESERVED
    if not hidden and string.sub(key, 1, #prefix) == prefix and expired(load(key)) then count = count - 1 end
  end
  return reply('ok', #members < 1000 and text(count))
end

function requests.purge(limit)
  preflight(false)
  return reply('ok', text(purge(limit)))
end

-- Returns the number of dropped operations, '1' if more are due, and '1' if the daily search for histories is due.
function requests.purge_history(limit)
  preflight(false)
  local dropped, more = expire_history(limit, 4096)
  local searched = tonumber(redis.call('HGET', record, 'histories_found') or 0)
  return reply('ok', text(dropped), more and '1', searched + 86400 * 1000000 <= now and '1')
end

-- Schedules the expiry of operations that clients of 0.3.0 and earlier have recorded.
function requests.find_histories(...)
  preflight(false)
  for _, key in ipairs({...}) do
    local aging, version = unpack(redis.call('HMGET', values .. key, 'aging', 'version'))
    version = tonumber(version or 0)
    -- The expiry of a value raises its version without an operation.
    local latest = redis.call('HMGET', values .. key, slot(version), slot(version - 1))
    if aging then
      redis.call('ZADD', histories, 0, string.sub(aging, 1, 16) .. key)
    elseif latest[1] or latest[2] then
      start_aging(key, version)
    end
  end
  return reply('ok')
end

function requests.finish_histories()
  preflight(false)
  redis.call('HSET', record, 'histories_found', text(now))
  return reply('ok')
end

function requests.touch(...)
  preflight(true)
  for _, key in ipairs({...}) do
    local entry = load(key)
    if entry.ttl and not expired(entry) then set_expiry(entry, now + entry.ttl, entry.ttl) end
  end
  return reply('ok')
end

function requests.index(...)
  for _, key in ipairs({...}) do
    if redis.call('HEXISTS', values .. key, 'value') == 1 then
      local entry = load(key)
      redis.call('ZADD', index, 0, key)
      set_expiry(entry, entry.expires, entry.ttl)
    end
  end
  return reply('ok')
end

function requests.finish_index(marker)
  if redis.call('HGET', record, 'indexing') == 'upgrade' then
    redis.call('HSET', values .. marker, 'value', '1', 'version', '1')
    redis.call('ZADD', index, 0, marker)
  end
  redis.call('HDEL', record, 'indexing')
  return reply('ok')
end

local function lacks(marker, field)
  local at = redis.call('HMGET', values .. marker, 'version', field)
  return at[1] and not at[2]
end

-- Adds `field` to those keys that are removed and have at least this version, and returns their number.
-- Returns null once the marker has the field, so that a slow client records no later removal.
function requests.record_removed(marker, field, version, ...)
  if not lacks(marker, field) then return reply('ok', false) end
  local count = 0
  for _, key in ipairs({...}) do
    local entry = load(key)
    if entry.version >= tonumber(version) and redis.call('HEXISTS', entry.name, 'value') == 0 then
      redis.call('HSET', entry.name, field, '0')
      count = count + 1
    end
  end
  if count > 0 then count_write() end
  return reply('ok', text(count))
end

function requests.finish_removed(marker, field)
  if lacks(marker, field) then
    redis.call('HSET', values .. marker, field, '0')
    count_write()
  end
  return reply('ok')
end

return requests[ARGV[5]](unpack(ARGV, 6))
