-- Every name is qualified, so that clients with different search paths share their locks.
-- The client calls each function as a transaction of its own, at the level READ COMMITTED.

CREATE TABLE redfence_lock.version (version integer NOT NULL);
INSERT INTO redfence_lock.version VALUES (1);

-- The last token of the names in each hash slot. The row is also the slot's mutex: a transaction
-- locks it before it adds or removes an entry. Tokens therefore become visible in ascending order,
-- which a sequence would not ensure.
CREATE TABLE redfence_lock.counter (
  slot  integer PRIMARY KEY,
  token bigint NOT NULL DEFAULT 0 CHECK (token < 9007199254740992)  -- 2^53: exact in JSON
) WITH (fillfactor = 50);
INSERT INTO redfence_lock.counter (slot) SELECT generate_series(0, 1023);

-- Holders and waiters. The smallest token of a name holds the lock. Names and labels are
-- percent-encoded, and are not indexed because they can exceed the size of an index row.
CREATE TABLE redfence_lock.entry (
  slot    integer,
  token   bigint,
  name    text COLLATE "C" NOT NULL,
  owner   text COLLATE "C" NOT NULL,
  ttl_ms  bigint NOT NULL,
  expires timestamptz NOT NULL,
  label   text,
  PRIMARY KEY (slot, token)
) WITH (vacuum_truncate = false);  -- truncation would lock the table

-- Owners that gave up without a reply to `enter`. That request may still arrive, or commit. Their entries
-- count as expired.
CREATE TABLE redfence_lock.withdrawn (
  slot    integer,
  owner   text COLLATE "C",
  expires timestamptz NOT NULL,
  PRIMARY KEY (slot, owner)
);

-- The largest token that `fence` has accepted for each lock. The lock itself never reads this table.
CREATE TABLE redfence_lock.fenced (
  name_hash bytea PRIMARY KEY,
  token     bigint NOT NULL
);

CREATE FUNCTION redfence_lock.slot(queue text) RETURNS integer LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
  hash bytea := sha256(convert_to(queue, 'UTF8'));
BEGIN
  RETURN get_byte(hash, 0) % 4 * 256 + get_byte(hash, 1);
END $$;

-- Starts every request and returns the slot. Settings end with the transaction.
CREATE FUNCTION redfence_lock.start(queue text) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
  ignored text;
BEGIN
  -- A standby may lag, so even its reads prove nothing.
  IF current_setting('transaction_read_only') = 'on' THEN
    RAISE read_only_sql_transaction USING MESSAGE = 'the server is a standby or read-only';
  END IF;
  -- The commit would wait for a standby, and take effect after its client has given up.
  IF current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') <> 'local' THEN
    IF NOT EXISTS (SELECT FROM pg_stat_get_wal_senders()) THEN
      RAISE insufficient_resources USING MESSAGE = 'commits wait for a synchronous standby, and none is connected';
    END IF;
  END IF;
  IF current_setting('synchronous_commit') = 'off' THEN
    ignored := set_config('synchronous_commit', 'on', true);
  END IF;
  -- Plans are cached while the tables are small, and only plain index scans mark dead index entries.
  ignored := set_config('enable_seqscan', 'off', true) || set_config('enable_bitmapscan', 'off', true)
    || set_config('jit', 'off', true);
  RETURN redfence_lock.slot(queue);
END $$;

-- Deletes the entries that have expired or whose owner has withdrawn. The caller has locked the slot.
CREATE FUNCTION redfence_lock.sweep(at integer) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  DELETE FROM redfence_lock.entry e WHERE e.slot = at AND (e.expires <= clock_timestamp()
    OR EXISTS (SELECT FROM redfence_lock.withdrawn w WHERE w.slot = at AND w.owner = e.owner));
END $$;

-- Adds an entry. Returns no row if `only_if_free` and the lock is taken, or if the owner has withdrawn.
CREATE FUNCTION redfence_lock.enter(queue text, who text, ttl bigint, only_if_free boolean)
RETURNS TABLE (at integer, minted bigint, is_first boolean) LANGUAGE plpgsql AS $$
BEGIN
  at := redfence_lock.start(queue);
  -- The clock keeps tokens growing after commits were lost in a failover or a restore.
  UPDATE redfence_lock.counter
  SET token = greatest(token + 1, (date_part('epoch', clock_timestamp()) * 1000000)::bigint)
  WHERE slot = at RETURNING token INTO STRICT minted;
  is_first := true;
  IF EXISTS (SELECT FROM redfence_lock.entry WHERE slot = at)
    OR EXISTS (SELECT FROM redfence_lock.withdrawn WHERE slot = at AND owner = who)
  THEN
    -- This also removes the entries of names that are never used again.
    PERFORM redfence_lock.sweep(at);
    is_first := NOT EXISTS (SELECT FROM redfence_lock.entry WHERE slot = at AND name = queue);
    IF only_if_free AND NOT is_first
      OR EXISTS (SELECT FROM redfence_lock.withdrawn WHERE slot = at AND owner = who)
    THEN
      -- A refusal promises nothing, so it need not wait for the disk.
      PERFORM set_config('synchronous_commit', 'off', true);
      RETURN;
    END IF;
  END IF;
  INSERT INTO redfence_lock.entry (slot, token, name, owner, ttl_ms, expires)
  VALUES (at, minted, queue, who, ttl, clock_timestamp() + ttl * interval '1 millisecond');
  RETURN NEXT;
END $$;

-- Whether the entry is first in its queue; null if it is gone or has expired.
CREATE FUNCTION redfence_lock.look(queue text, who text, mine bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  at integer := redfence_lock.start(queue);
  ahead timestamptz;
BEGIN
  SELECT CASE WHEN EXISTS (SELECT FROM redfence_lock.withdrawn w WHERE w.slot = at AND w.owner = e.owner)
    THEN '-infinity' ELSE expires END INTO ahead FROM redfence_lock.entry e
  WHERE slot = at AND token < mine AND name = queue ORDER BY token LIMIT 1;
  -- An expired entry counts until it is deleted: a timely renewal may be about to commit, and the
  -- deletion waits for it.
  IF ahead <= clock_timestamp() THEN
    PERFORM FROM redfence_lock.counter WHERE slot = at FOR UPDATE;
    PERFORM redfence_lock.sweep(at);
  END IF;
  RETURN (
    SELECT NOT EXISTS (SELECT FROM redfence_lock.entry WHERE slot = at AND token < mine AND name = queue)
    FROM redfence_lock.entry WHERE slot = at AND token = mine AND owner = who AND expires > clock_timestamp()
  );
END $$;

-- Those of the given entries that should call `look`: they are gone, or wait behind no live entry.
CREATE FUNCTION redfence_lock.poll(slots integer[], tokens bigint[], waiting boolean[])
RETURNS TABLE (at integer, mine bigint) LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan AS $$
BEGIN
  PERFORM redfence_lock.start('');
  RETURN QUERY SELECT w.slot, w.token FROM unnest(slots, tokens, waiting) w (slot, token, waits)
  WHERE coalesce((
    SELECT e.expires <= clock_timestamp() OR w.waits AND NOT EXISTS (
      SELECT FROM redfence_lock.entry a
      WHERE a.slot = e.slot AND a.token < e.token AND a.name = e.name AND a.expires > clock_timestamp()
        AND NOT EXISTS (SELECT FROM redfence_lock.withdrawn d WHERE d.slot = a.slot AND d.owner = a.owner)
    ) FROM redfence_lock.entry e WHERE e.slot = w.slot AND e.token = w.token
  ), true);
END $$;

-- Whether the entry was alive, and now lives for its TTL again.
CREATE FUNCTION redfence_lock.renew(queue text, who text, mine bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  at integer := redfence_lock.start(queue);
BEGIN
  -- The clock is read after any wait for the row.
  PERFORM FROM redfence_lock.entry WHERE slot = at AND token = mine FOR UPDATE;
  UPDATE redfence_lock.entry SET expires = greatest(expires, clock_timestamp() + ttl_ms * interval '1 millisecond')
  WHERE slot = at AND token = mine AND owner = who AND expires > clock_timestamp();
  RETURN FOUND;
END $$;

CREATE FUNCTION redfence_lock.sign(queue text, who text, mine bigint, words text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
  at integer := redfence_lock.start(queue);
BEGIN
  -- No decision depends on a label.
  PERFORM set_config('synchronous_commit', 'off', true);
  UPDATE redfence_lock.entry SET label = words WHERE slot = at AND token = mine AND owner = who;
END $$;

-- Removes the owner's entry, whose token may be unknown (null). Returns whether it was alive.
CREATE FUNCTION redfence_lock.leave(queue text, who text, mine bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  at integer := redfence_lock.start(queue);
  alive boolean;
  head bigint;
BEGIN
  PERFORM FROM redfence_lock.counter WHERE slot = at FOR UPDATE;
  IF mine IS NULL THEN
    SELECT token INTO mine FROM redfence_lock.entry WHERE slot = at AND owner = who AND name = queue;
  END IF;
  DELETE FROM redfence_lock.entry WHERE slot = at AND token = mine AND owner = who
  RETURNING expires > clock_timestamp() INTO alive;
  SELECT token INTO head FROM redfence_lock.entry
  WHERE slot = at AND name = queue AND expires > clock_timestamp() ORDER BY token LIMIT 1;
  -- Commits that notify are serialized across the server, so only a hand-over does.
  IF head > mine THEN
    PERFORM pg_notify('redfence_lock', at || ' ' || head);
  END IF;
  RETURN coalesce(alive, false);
END $$;

-- Precedes `withdraw`, which waits behind an `enter` that a silent standby holds up. This waits for nothing.
CREATE FUNCTION redfence_lock.disown(queue text, who text, ttl bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM set_config('synchronous_commit', 'off', true);
  INSERT INTO redfence_lock.withdrawn
  VALUES (redfence_lock.slot(queue), who, clock_timestamp() + interval '1 hour' + ttl * interval '1 millisecond')
  ON CONFLICT DO NOTHING;
END $$;

-- Undoes a call of `enter` whose outcome is unknown, whether it runs before or after this one.
CREATE FUNCTION redfence_lock.withdraw(queue text, who text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  at integer := redfence_lock.slot(queue);
  alive boolean := redfence_lock.leave(queue, who, NULL);
BEGIN
  DELETE FROM redfence_lock.withdrawn WHERE slot = at AND expires <= clock_timestamp();
  INSERT INTO redfence_lock.withdrawn VALUES (at, who, clock_timestamp() + interval '1 hour') ON CONFLICT DO NOTHING;
  RETURN alive;
END $$;

-- The first live entry of a queue, or of every queue if `queue` is null.
CREATE FUNCTION redfence_lock.holders(queue text)
RETURNS TABLE (name text, owner text, token bigint, ttl_ms bigint, remaining_ms bigint, label text)
LANGUAGE plpgsql AS $$
DECLARE
  at integer := redfence_lock.start(queue);
  moment timestamptz := clock_timestamp();
BEGIN
  RETURN QUERY SELECT DISTINCT ON (e.name)
    e.name, e.owner, e.token, e.ttl_ms, least(e.ttl_ms, floor(date_part('epoch', e.expires - moment) * 1000)::bigint), e.label
  FROM redfence_lock.entry e
  WHERE e.slot BETWEEN coalesce(at, 0) AND coalesce(at, 1023) AND e.name = coalesce(queue, e.name) AND e.expires > moment
    AND NOT EXISTS (SELECT FROM redfence_lock.withdrawn w WHERE w.slot = e.slot AND w.owner = e.owner)
  ORDER BY e.name, e.token;
END $$;

-- For applications. Raises RF001 unless `token` holds the lock now. Until the calling transaction ends,
-- other calls for this lock wait, so a successor sees all of its writes or none.
CREATE FUNCTION redfence_lock.fence(lock_name text, token bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  bytes bytea := convert_to(lock_name, 'UTF8');
  queue text;
  at integer;
BEGIN
  IF lock_name IS NULL OR token IS NULL THEN
    RAISE null_value_not_allowed USING MESSAGE = 'the lock name and the fencing token must not be null';
  END IF;
  SELECT string_agg(CASE
      WHEN b = 45 OR b = 95 OR b BETWEEN 48 AND 57 OR b BETWEEN 65 AND 90 OR b BETWEEN 97 AND 122 THEN chr(b)
      ELSE '%' || upper(lpad(to_hex(b), 2, '0'))
    END, '' ORDER BY i)
  INTO queue FROM generate_series(0, length(bytes) - 1) i, get_byte(bytes, i) b;
  at := redfence_lock.slot(queue);
  -- Always a write, so that a transaction whose snapshot misses another call fails to serialize.
  INSERT INTO redfence_lock.fenced AS f VALUES (sha256(bytes), fence.token)
  ON CONFLICT (name_hash) DO UPDATE SET token = excluded.token WHERE f.token <= excluded.token;
  IF NOT FOUND OR fence.token IS DISTINCT FROM (
    SELECT min(e.token) FROM redfence_lock.entry e
    WHERE e.slot = at AND e.name = queue AND e.expires > clock_timestamp()
  ) THEN
    RAISE 'fencing token % does not hold the lock "%"', fence.token, lock_name
    USING ERRCODE = 'RF001', HINT = 'Roll back and acquire the lock again. The name must include the prefix, if any.';
  END IF;
END $$;
