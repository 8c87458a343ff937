-- Classic mode: raises the TTL of the owner's key. Never creates a key, and never shortens a TTL, because a
-- delayed extension must not undo a later one.
-- KEYS: lock. ARGV: owner, TTL in ms. Returns 1 if extended, 0 if the owner does not have the key.
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
if redis.call('PTTL', KEYS[1]) < tonumber(ARGV[2]) then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
return 1
