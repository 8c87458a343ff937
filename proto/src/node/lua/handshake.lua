-- Begins every script of a rejoin, and runs first on every connection. Revokes the vote if the node record
-- belongs to another incarnation of the server, and converts a record of version 1 or 2.
-- KEYS: node record. ARGV[1]: 'upgrade'; 'keep', which refuses an older record; or 'peek', which only reads.
local key, mode = KEYS[1], ARGV[1]
local QUARANTINE = 'redfence:quarantine:{redfence:node}'
-- Older clients compare the field `longest` with a number, and 0.2.0 ignores the version. A string in that
-- field makes them all fail.
local STOP = 'node record 3: upgrade this client'

local server, replication = redis.pcall('INFO', 'server'), redis.pcall('INFO', 'replication')
local life = false
if type(server) == 'string' and type(replication) == 'string' then
  if string.find(replication, 'role:slave') then return redis.error_reply('READONLY this server is a replica') end
  local run, data = string.match(server, 'run_id:(%w+)'), string.match(replication, 'master_replid:(%w+)')
  life = run and data and run .. '.' .. data or false
end

local FIELDS = {'vote', 'claim', 'high', 'cluster', 'nodes', 'ttl', 'restarts', 'incarnation', 'seating', 'progress',
  'scan', 'version', 'longest', 'lineage', 'process', 'conflicts'}
local function read()
  local record = {}
  for at, value in ipairs(redis.call('HMGET', key, unpack(FIELDS))) do record[FIELDS[at]] = value end
  return record
end
local record, events = read(), ''

-- A server that is out of memory lets a script go on once it has begun to write, and always accepts a
-- deletion.
local function set(name, value)
  if mode ~= 'peek' and record[name] ~= value then
    redis.call('HDEL', key, name)
    if value then redis.call('HSET', key, name, value) end
  end
  record[name] = value
end

if (tonumber(record.version) or 3) > 3 then return redis.error_reply('NEWERFORMAT node record version ' .. record.version) end
if record.longest ~= STOP then
  local old = redis.call('HMGET', key, 'epoch', 'life', 'joining')
  if old[1] or old[3] or record.high or record.version then
    if mode == 'keep' then return redis.error_reply('OLDERFORMAT node record version ' .. (record.version or '1')) end
    if mode ~= 'peek' then redis.call('HDEL', key, 'epoch', 'life', 'joining', 'stamp') end
    set('vote', record.version == '2' and old[1])
    set('incarnation', old[2])
    set('ttl', record.longest)
    set('scan', record.high and '0')
    set('longest', STOP)
    events = 'old '
  end
end
if record.longest == STOP then
  set('version', '3')
  local before = record.incarnation
  if life and before ~= life then
    if not (record.restarts == 'trusted' and before) then
      local process = before and string.match(before, '^%w+') == string.match(life, '^%w+')
      if record.vote then events = events .. (process and 'replication' or 'restart') end
      if record.vote and process then set('process', string.match(life, '^%w+')) end
      set('vote', false)
      set('claim', false)
    end
    set('incarnation', life)
    set('scan', record.scan and '0')                                   -- a cursor means nothing to another process
  end
end
