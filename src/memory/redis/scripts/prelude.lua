-- Precedes every script but open.lua.
-- KEYS: the store record, the key index, the expiry index.
-- ARGV: the store's id, the highest write counter that the client has seen, the prefix of value keys, the client's
-- time, and then the script's own arguments. An absent argument is ''. Times are in microseconds.
-- A reply is a flat array of strings and nulls that starts with the write counter and a tag.
local record, index, deadlines, values = KEYS[1], KEYS[2], KEYS[3], ARGV[3]
local embedded, histories = record .. ':embedded', record .. ':histories'
local RESERVED = '\244\143\191\191\244\143\191\191'
local store = redis.call('HMGET', record, 'id', 'writes', 'schema', 'backend', 'generation')
local writes, generation = tonumber(store[2] or 0), store[5] or '0'

local function text(number) return number and string.format('%.0f', number) or false end
local function reply(...) return {text(writes), ...} end
local function indexed(key) return redis.call('ZLEXCOUNT', index, '[' .. key, '[' .. key) == 1 end

if tonumber(store[3] or 0) > 2 then return reply('schema', store[3]) end
-- The empty member keeps the index of an empty store in existence.
if store[1] ~= ARGV[1] or not indexed('') then return reply('vanished') end
if writes < tonumber(ARGV[2]) then
  local loss = 'the write counter went back from ' .. ARGV[2] .. ' to ' .. text(writes)
  redis.call('HSET', record, 'writes', ARGV[2], 'loss', loss)
  return reply('rollback', loss)
end

local clock = redis.pcall('TIME')
local now = clock.err and tonumber(ARGV[4]) or clock[1] * 1000000 + clock[2]

local function count_write() writes = redis.call('HINCRBY', record, 'writes', 1) end

-- Redis does not undo a failed script. These commands change nothing, but fail as the real writes would on a replica,
-- a full server or a missing permission. Redis checks its memory limit only at the first write of a script.
local function preflight(grows)
  if grows then redis.call('ZADD', index, 0, '') end
  redis.call('DEL', values)
  if not grows then redis.call('ZADD', index, 0, '') end
  redis.call('HDEL', record, '')
  redis.call('ZREM', deadlines, '')
  redis.call('ZREM', embedded, '')
  redis.call('ZREM', histories, '')
  redis.call('HSET', record, 'schema', 2)
end

local function load(key)
  local name = values .. key
  local at = redis.call('HMGET', name, 'version', 'created', 'updated', 'expires', 'ttl', 'reserved', 'seen', 'named', 'generation')
  local marked = at[9] == generation                             -- other generations belong to other back ends
  return {
    key = key, name = name, version = tonumber(at[1] or 0), evicted = not at[1] and indexed(key),
    created = tonumber(at[2]), updated = tonumber(at[3]), expires = tonumber(at[4]), ttl = tonumber(at[5]),
    reserved = tonumber(at[6]), seen = marked and at[7] or '', named = marked and at[8] or '',
  }
end

local function expired(entry) return entry.expires and entry.expires <= now end
local function deadline(time, key) return string.format('%016.0f', time) .. key end
local function due(limit, set)
  return redis.call('ZRANGEBYLEX', set or deadlines, '-', '(' .. deadline(now + 1, ''), 'LIMIT', 0, limit)
end

local function set_expiry(entry, expires, ttl)
  if entry.expires then
    redis.call('ZREM', deadlines, deadline(entry.expires, entry.key))
    redis.call('HDEL', entry.name, 'expires', 'ttl')
  end
  if expires then
    redis.call('ZADD', deadlines, 0, deadline(expires, entry.key))
    redis.call('HSET', entry.name, 'expires', text(expires), 'ttl', text(ttl) or '')
  end
end

local function remove(entry)
  set_expiry(entry)
  redis.call('HDEL', entry.name, 'value', 'embeddings', 'created', 'updated')
  redis.call('ZREM', index, entry.key)
  redis.call('ZREM', embedded, entry.key)
end

local function forget(entry)
  remove(entry)
  local aging = redis.call('HGET', entry.name, 'aging')
  if aging then redis.call('ZREM', histories, string.sub(aging, 1, 16) .. entry.key) end
  redis.call('DEL', entry.name)
end

-- Removes the value if it has expired, and returns the current entry.
local function settle(entry)
  if not expired(entry) then return entry end
  if string.sub(entry.key, 1, #RESERVED) == RESERVED then
    forget(entry)
  else
    remove(entry)
    redis.call('HSET', entry.name, 'version', text(entry.version + 1))
  end
  return load(entry.key)
end

local function purge(limit)
  local members = due(limit)
  for _, member in ipairs(members) do
    redis.call('ZREM', deadlines, member)
    settle(load(string.sub(member, 17)))
  end
  return #members
end

-- Returns the larger token that rejects this one, or else raises the mark of its lock. Tokens have 20 digits.
-- `seen` is the mark of unnamed fences, and `named` the largest mark of any named lock.
-- `fenced` is the version of the latest fenced write. A lock whose `f:` field differs has missed it, and is stale.
-- `successor` is nil for a read, '' for a versioned write, and otherwise the mark that rejects a stale writer.
local function fenced_by(entry, token, lock, successor)
  local field = 'm:' .. generation .. ':' .. lock
  local named = lock == '' and entry.named or redis.call('HGET', entry.name, field) or ''
  local seen = named > entry.seen and named or entry.seen
  if token < seen then return seen end
  local fenced, known = unpack(redis.call('HMGET', entry.name, 'fenced', 'f:' .. lock))
  local rejected
  if token == (lock == '' and entry.seen or named) then
    if lock == '' or (fenced or '') == known or successor == '' then return end
    if successor == token then return token end
    token, rejected = successor or token, successor
  end
  count_write()
  if lock == '' then
    entry.seen = token
  else
    redis.call('HSET', entry.name, field, token, 'f:' .. lock, fenced or '')
    if token > entry.named then entry.named = token end
  end
  redis.call('HSET', entry.name, 'seen', entry.seen, 'named', entry.named, 'generation', generation)
  return rejected
end

local function content(entry, embeddings)
  return redis.call('HGET', entry.name, 'value'), embeddings == '1' and redis.call('HGET', entry.name, 'embeddings')
end

local function append(out, entry, value, embeddings)
  local fields = {text(entry.version), text(entry.created), text(entry.updated), text(entry.expires), text(entry.ttl), value, embeddings}
  for at = 1, 7 do out[#out + 1] = fields[at] end
  return out
end
