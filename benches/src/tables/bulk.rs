//! Fills large stores by writing their tables directly, which is much faster than commits.

use std::path::Path;

use crate::support::{PostgresServer, RedisServer};

/// The suffix of the keys that are copied. Each copy replaces it with a number.
pub(super) const TEMPLATE: &str = "template";

/// Replaces the small cache and log of a test server with PostgreSQL's defaults.
pub(super) fn with_default_sizes(server: PostgresServer) -> PostgresServer {
    server.sql("ALTER SYSTEM SET shared_buffers = '128MB'");
    server.sql("ALTER SYSTEM SET max_wal_size = '1GB'");
    server.crash_and_restart();
    assert_eq!(server.sql("SHOW shared_buffers"), "128MB");
    server
}

/// Makes `count` copies of each template, with one remembered operation ID each.
pub(super) fn sqlite(file: &Path, count: usize) {
    let statements = format!(
        "PRAGMA synchronous = OFF; PRAGMA cache_size = -500000;
         CREATE TEMP TABLE template AS SELECT * FROM entry WHERE key LIKE '%{TEMPLATE}';
         WITH RECURSIVE numbers (n) AS (SELECT 1 WHERE {count} > 0 UNION ALL SELECT n + 1 FROM numbers WHERE n < {count})
         INSERT INTO entry (key, value, version, created, updated)
           SELECT replace(key, '{TEMPLATE}', format('%08d', n)), value, version, created, updated
           FROM template CROSS JOIN numbers;
         INSERT OR IGNORE INTO applied (entry, version, operation) SELECT id, version, zeroblob(16) FROM entry;
         PRAGMA synchronous = FULL; PRAGMA wal_checkpoint(TRUNCATE)"
    );
    rusqlite::Connection::open(file).and_then(|file| file.execute_batch(&statements)).expect("copies");
}

/// Like [`sqlite`]. The indexes are switched off during the load and then rebuilt.
pub(super) fn postgres(server: &PostgresServer, count: usize) {
    let last = server.sql("SELECT max(id) FROM redfence_value");
    server.sql(&format!(
        "SET work_mem = '500MB'; SET maintenance_work_mem = '1GB';
         SET enable_indexscan = off; SET enable_bitmapscan = off;
         ALTER TABLE redfence_value ALTER id SET CACHE 10000;
         UPDATE pg_index SET indisready = false
           WHERE indrelid IN ('redfence_value'::regclass, 'redfence_operation'::regclass);
         INSERT INTO redfence_value (key, value, version, created, updated, document, words)
           SELECT replace(key, '{TEMPLATE}', lpad(generate_series(1, {count})::text, 8, '0')),
             value, version, created, updated, document, words
           FROM (SELECT * FROM redfence_value WHERE key LIKE '%{TEMPLATE}' ORDER BY key) template;
         INSERT INTO redfence_operation SELECT id, version, '0123456789abcdef' FROM redfence_value WHERE id > {last};
         ALTER TABLE redfence_value ALTER id SET CACHE 1;
         REINDEX TABLE redfence_value; REINDEX TABLE redfence_operation;
         ANALYZE redfence_value, redfence_operation"
    ));
    assert_eq!(server.sql("SELECT bool_and(indisready AND indisvalid) FROM pg_index"), "t");
    let complete = "SELECT max(id) = (SELECT max(value_id) FROM redfence_operation) FROM redfence_value";
    assert_eq!(server.sql(complete), "t");
}

/// Makes `count` copies of each template in the store `memory:`.
pub(super) fn redis(server: &RedisServer, count: usize) {
    const STEP: usize = 2000;
    const COPY: &str = "local members = {}
        for n = tonumber(ARGV[2]), tonumber(ARGV[3]) do
          local key = ARGV[1] .. string.format('%08d', n)
          redis.call('COPY', KEYS[1], 'memory:value:' .. key)
          table.insert(members, '0')
          table.insert(members, key)
        end
        redis.call('ZADD', 'memory:keys', unpack(members))";
    let mut connection = server.connection();
    for template in server.keys(&format!("memory:value:*{TEMPLATE}")) {
        let prefix = template.trim_start_matches("memory:value:").trim_end_matches(TEMPLATE);
        for first in (1..=count).step_by(STEP) {
            let arguments = (COPY, 1, &template, prefix, first, count.min(first + STEP - 1));
            ::redis::cmd("EVAL").arg(arguments).exec(&mut connection).expect("copies");
        }
    }
}
