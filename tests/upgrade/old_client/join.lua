-- Tell what this node is; with a step, also do one step of a join. First on every connection, and before any script is
-- loaded: a record that belongs to another life of this server loses its vote here, before anything else can ask it.
-- KEYS: node record. ARGV: longest TTL in ms; then nothing, or
--   claim EPOCH | begin EPOCH | raise FROM EPOCH | forget FROM | admit EPOCH FLOOR CLUSTER NODES LONGEST RESTARTS
-- Answers {epoch, joining, high, cluster, nodes, longest, restarts, life}, each a text or nil. Without a life INFO is
-- denied, and restarts cannot be seen.
local key, step = KEYS[1], ARGV[2]
local server, replication = redis.pcall('INFO', 'server'), redis.pcall('INFO', 'replication')
local life = false
if type(server) == 'string' and type(replication) == 'string' then
  local run, data = string.match(server, 'run_id:(%w+)'), string.match(replication, 'master_replid:(%w+)')
  life = run and data and run .. '.' .. data or false
end
local function read()
  return redis.call('HMGET', key, 'epoch', 'joining', 'high', 'cluster', 'nodes', 'longest', 'restarts', 'life', 'version')
end
local told = read()
if (tonumber(told[9]) or 2) > 2 then return redis.error_reply('NEWERFORMAT node record version ' .. told[9]) end
if told[1] or told[2] or told[3] then
  local trusted = told[7] == 'trusted' and told[8]
  if told[9] ~= '2' or (life and told[8] ~= life and not trusted) then
    redis.call('HDEL', key, 'epoch', 'joining')
    redis.call('HSET', key, 'version', 2)
    told[1], told[2] = false, false
  end
  if life and told[8] ~= life then redis.call('HSET', key, 'life', life) end
  if told[6] and tonumber(told[6]) < tonumber(ARGV[1]) then
    redis.call('HSET', key, 'longest', ARGV[1])
    told[6] = ARGV[1]
  end
end
if step == 'claim' and not told[1] then
  redis.call('HSET', key, 'joining', ARGV[3], 'version', 2)
  if life then redis.call('HSET', key, 'life', life) end
elseif step == 'begin' and not told[1] and told[2] == ARGV[3] and not told[3] then
  redis.call('HSET', key, 'high', 0)
elseif step == 'raise' and told[1] == ARGV[3] then
  redis.call('HSET', key, 'epoch', ARGV[4])
elseif step == 'forget' and told[1] == ARGV[3] then
  redis.call('HDEL', key, 'epoch')
elseif step == 'admit' and not told[1] and told[2] == ARGV[3] then
  redis.call('DEL', key)
  redis.call('HSET', key, 'epoch', ARGV[3], 'floor', ARGV[4], 'high', ARGV[4], 'cluster', ARGV[5], 'nodes', ARGV[6],
    'longest', ARGV[7], 'restarts', ARGV[8], 'version', 2)
  -- Who sees no life leaves the one that another client has seen.
  if life or told[8] then redis.call('HSET', key, 'life', life or told[8]) end
elseif step then
  step = nil
end
if step then told = read() end
return {told[1], told[2], told[3], told[4], told[5], told[6], told[7], life}
