-- Deletes the owner's key, and publishes the release to waiters.
-- KEYS: lock. ARGV: owner, channel, message. Returns 1 if the key protected this owner, else 0.
-- A second result is true if the key stays for other owners.
local holder = redis.call('GET', KEYS[1])
if holder ~= ARGV[1] then
  -- A conflict value is deleted by the last of its owners. copy.lua describes their list.
  if holder ~= '0000000072668e600000000000000000' then return 0 end
  local CONFLICTS, record = 'redfence:conflicts:{redfence:node}', redis.pcall('HMGET', 'redfence:node', 'conflicts', 'progress')
  local owners = record[1] == (record[2] or '0') and redis.call('HMGET', CONFLICTS, KEYS[1])[1]
  if not owners then return 0 end
  local others = string.gsub(owners, '%x+ ', {[ARGV[1] .. ' '] = ''})
  redis.call('HDEL', CONFLICTS, '')                         -- a deletion lets a server go on when it is out of memory
  redis.call('HSET', CONFLICTS, KEYS[1], others)
  if others ~= '' then return others == owners and 0 or 1, true end
  redis.call('HDEL', CONFLICTS, KEYS[1])
end
redis.call('DEL', KEYS[1])
redis.pcall('ZREM', 'redfence:index:{redfence:node}', KEYS[1])
redis.pcall('PUBLISH', ARGV[2], ARGV[3])                    -- a node that forbids it only makes waiters poll
return 1
