-- Times how long a node has been without a vote, and copies lock keys to it. `recovery::node` is the same in Rust.
-- KEYS: node record, stopwatch, then lock keys. ARGV is one of:
--   peek                          as probe, but writes nothing
--   probe STAMP CLIENT LONGEST    returns {stamp, age in ms or -1 if intact, longest, turn, time in us, cause}
--   read STAMP                    returns {{key, owner, ms left}, ..}, or nil if the node has another stamp
--   uncap                         notes that leases cannot be copied; peek then returns the cause 'uncapped'
--   write STAMP CONFLICT OWNER TTL ..   one pair per key; TTL 0 deletes. Returns how many keys hold other data, or nil
-- The stopwatch is a key with a long TTL: it runs on the clock that expires locks, and needs no permission for TIME.
local record, watch, step = KEYS[1], KEYS[2], ARGV[1]
local WATCH, TURN = '34560000000', 1000
local node = redis.call('HMGET', record, 'epoch', 'joining', 'high', 'life', 'version', 'stamp')
if (tonumber(node[5]) or 2) > 2 then return redis.error_reply('NEWERFORMAT node record version ' .. node[5]) end
local server, replication = redis.pcall('INFO', 'server'), redis.pcall('INFO', 'replication')
local life = node[4]
if type(server) == 'string' and type(replication) == 'string' then
  if string.find(replication, 'role:slave') then return redis.error_reply('READONLY this server is a replica') end
  local run, data = string.match(server, 'run_id:(%w+)'), string.match(replication, 'master_replid:(%w+)')
  life = run and data and run .. '.' .. data or life
end
local votes = node[1] and node[5] == '2' and node[4] == life

-- A stamp is void in another incarnation, because a dump can bring one back. Its state is 'intact' or a cause.
local stamp, state, stamped = string.match(node[6] or '', '^(%d+) (%a+) (.*)$')
local timer = redis.call('HMGET', watch, 'stamp', 'longest', 'turn', 'since', 'uncapped')
local unspent = redis.call('PTTL', watch)
local running = timer[1] == stamp and unspent > 0
local valid = stamped == (life or '') and (state == 'intact' or running and not votes)
if not (valid and running) then timer = {} end
local age = timer[1] and WATCH - unspent or 0

if step == 'uncap' then return timer[1] and redis.call('HSET', watch, 'uncapped', 1) or 0 end

if step == 'peek' or step == 'probe' then
  if not valid then
    local process = life and stamped and stamped ~= life and string.match(stamped, '^%w+') == string.match(life, '^%w+')
    stamp, state = ARGV[2] or '0', votes and 'intact' or process and 'replication' or node[3] and 'restart' or 'empty'
  end
  local longest = math.max(tonumber(timer[2]) or 0, tonumber(ARGV[4]) or 0)
  local turn = timer[3] and math.abs(age - timer[4]) < TURN and timer[3] or false
  if step == 'probe' then
    if not valid then
      redis.call('HSET', record, 'stamp', stamp .. ' ' .. state .. ' ' .. (life or ''))
      if not (node[1] or node[2] or node[3]) then
        redis.call('HSET', record, 'version', 2)
        if life then redis.call('HSET', record, 'life', life) end
      end
    end
    if votes or not timer[1] then redis.call('DEL', watch) end
    if not votes then
      if longest ~= tonumber(timer[2]) then redis.call('HSET', watch, 'stamp', stamp, 'longest', longest) end
      if not timer[1] then redis.call('PEXPIRE', watch, WATCH) end
      if ARGV[3] ~= '0' and (turn or ARGV[3]) == ARGV[3] then
        turn = ARGV[3]
        redis.call('HSET', watch, 'turn', turn, 'since', age)
      end
    end
  end
  if step == 'peek' and timer[5] and state ~= 'intact' then state = 'uncapped' end
  local time = turn and redis.pcall('TIME') or {}
  return {stamp, state == 'intact' and -1 or math.max(age, 0), longest, turn, (time[1] or 0) * 1e6 + (time[2] or 0), state}
end

if not valid or stamp ~= ARGV[2] then return false end
if timer[3] then redis.call('HSET', watch, 'since', age) end

local function holder(key)
  return redis.call('TYPE', key).ok == 'string' and redis.call('STRLEN', key) == 32 and redis.call('GET', key)
end

if step == 'read' then
  local found = {}
  for at = 3, #KEYS do
    local owner = holder(KEYS[at])
    local left = owner and string.find(owner, '^%x+$') and redis.call('PTTL', KEYS[at])
    if left and left >= 0 then found[#found + 1] = {KEYS[at], owner, left} end
  end
  return found
end

if node[1] then return false end
redis.call('HDEL', record, 'joining')
local conflict, occupied = ARGV[3], 0
for at = 3, #KEYS do
  local key, owner, ttl = KEYS[at], ARGV[2 * at - 2], tonumber(ARGV[2 * at - 1])
  local held, left = holder(key), redis.call('PTTL', key)
  if ttl == 0 then
    if held == owner then redis.call('DEL', key) end
  elseif left == -2 or held and left >= 0 and string.sub(held, 9, 15) == string.sub(conflict, 9, 15) then
    redis.call('SET', key, (held or owner) == owner and owner or conflict, 'PX', math.max(ttl, left))
  else
    occupied = occupied + 1
  end
end
return occupied
