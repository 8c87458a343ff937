-- Follows the handshake. Executes a step of a join, if given, and returns the node record. Further ARGV:
-- nothing, or
--   history | claim EPOCH | begin EPOCH | raise FROM EPOCH SEATING [LINEAGE] | forget FROM [SEATING]
--   admit EPOCH FLOOR CLUSTER NODES LONGEST RESTARTS SEATING [LINEAGE]
-- `forget 0` replaces the seating of a node that has neither a vote nor a claim.
-- Returns {epoch, claim, high, cluster, nodes, longest TTL, restarts, incarnation, seating, progress, scan
-- cursor}, each a text or nil, then {ms of quarantine, time in us, what the handshake found}. Without an
-- incarnation, INFO is denied.
-- `history` adds {lineage or nil, 1 if this process lost the vote to a new replication id or else 0}. Unless
-- the server reports a memory limit of 0, it also appends that and the eviction policy to what the handshake found.
local step = ARGV[2]
if step == 'claim' and not record.vote then
  set('claim', ARGV[3])
  set('version', '3')
  set('longest', STOP)
  set('incarnation', life or record.incarnation)
elseif step == 'begin' and not record.vote and record.claim == ARGV[3] and not record.high then
  set('high', '0')
elseif step == 'raise' and record.vote == ARGV[3] then
  set('vote', ARGV[4])
  set('seating', ARGV[5] ~= '' and ARGV[5] or record.seating)
  set('lineage', ARGV[6] or record.lineage)
elseif step == 'forget' and (record.vote or not record.claim and record.seating and '0') == ARGV[3] then
  set('vote', false)
  set('seating', ARGV[4] ~= '' and ARGV[4] or record.seating)
elseif step == 'admit' and not record.vote and record.claim == ARGV[3] then
  local before = record
  redis.call('DEL', key)
  redis.call('HSET', key, 'vote', ARGV[3], 'floor', ARGV[4], 'high', ARGV[4], 'cluster', ARGV[5], 'nodes', ARGV[6],
    'ttl', ARGV[7], 'restarts', ARGV[8], 'version', '3', 'longest', STOP)
  record = read()
  set('seating', ARGV[9] ~= '' and ARGV[9])
  set('lineage', ARGV[10] or false)
  set('incarnation', before.incarnation)
  set('scan', before.scan)
  set('conflicts', before.conflicts == (before.progress or '0') and '0')  -- see copy.lua
  -- Grants read the quarantine key only while this field is set.
  if redis.call('PTTL', QUARANTINE) ~= -2 then set('quarantine', '1') end
end
local time = not record.vote and redis.pcall('TIME') or {}
local reply = {record.vote, record.claim, record.high, record.cluster, record.nodes, record.ttl, record.restarts, life,
  record.seating, record.progress, record.scan,
  math.max(redis.call('PTTL', QUARANTINE) + 1, 0), (time[1] or 0) * 1e6 + (time[2] or 0), events}
if step == 'history' then
  reply[15], reply[16] = record.lineage, life and record.process == string.match(life, '^%w+') and 1 or 0
  local memory = life and redis.pcall('INFO', 'memory')
  if type(memory) == 'string' and not string.find(memory, '%smaxmemory:0') then
    reply[14] = events .. (string.match(memory, '%smaxmemory:%d+') or '') .. (string.match(memory, '%smaxmemory_policy:%S+') or '')
  end
end
return reply
