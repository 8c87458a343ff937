-- Reads one entry, under a fence if there is a token.
local key, embeddings, backend, token, lock, reserve, renewal = unpack(ARGV, 5)

-- Whether another lock's holder has written since this token last read or wrote; see `fenced_by`.
local function stale(entry)
  local at = redis.call('HMGET', entry.name, 'm:' .. generation .. ':' .. lock, 'fenced', 'f:' .. lock)
  return at[1] == token and (at[2] or '') ~= at[3]
end

local entry = load(key)
if entry.evicted then return reply('evicted', key) end
if token ~= '' then
  if store[4] and store[4] ~= backend then return reply('other', store[4], backend) end
  preflight(true)
  if not store[4] then redis.call('HSET', record, 'backend', backend) end
  entry = settle(entry)
  if renewal ~= '1' or not stale(entry) then
    local seen = fenced_by(entry, token, lock)
    if seen then return reply('fenced', seen) end
    if reserve ~= '' then redis.call('HSET', entry.name, 'reserved', reserve == '0' and '' or text(now + reserve)) end
  end
end
return append(reply('ok', text(now)), entry, content(entry, embeddings))
