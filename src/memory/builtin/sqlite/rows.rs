//! The store's tables. The caller provides the transaction.

use std::time::Duration;

use redfence_proto::memory::fencing::{HighWaterMark, Needed};
use rusqlite::{Connection, OptionalExtension, Row, ToSql, params};

use super::fault::JobError;
use super::thread::ConnectionThread;
use super::vectors::Vectors;
use crate::memory::builtin::tables::{RecordedToken, Tables, history_cutoff};
use crate::memory::store::embedding_source::ComputedEmbeddings;
use crate::memory::store::entry::{Metadata, now, with_source};
use crate::memory::{BackendId, Entry, Operation, REMEMBERED, Read, StoreError};
use crate::proto::FencingToken;

/// Adds a column for the time of each operation; the first commit runs this. The schema keeps its version,
/// because clients of 0.3.0 can ignore the column. The index omits the operations whose version is
/// [`NEVER_PRUNED`](crate::memory::builtin::upgrade::NEVER_PRUNED).
const ADD_TIMESTAMP_COLUMN: &str = "ALTER TABLE applied ADD COLUMN recorded INTEGER;
    CREATE INDEX applied_age ON applied (recorded) WHERE version < 9223372036854775807";
const UNSTAMPED_OPERATIONS: &str = "SELECT entry, version FROM applied INDEXED BY applied_age
    WHERE version < 9223372036854775807 AND recorded IS NULL LIMIT ?1";
const EXPIRED_OPERATIONS: &str = "SELECT entry, version FROM applied INDEXED BY applied_age
    WHERE version < 9223372036854775807 AND recorded <= ?2 LIMIT ?1";

/// Adds the versions that tokens have read; the first transaction that needs them runs this. They have a table of
/// their own, because clients of 0.5.0 insert into `lock_mark` by position. Those clients leave a row behind when
/// they raise a mark, so a row counts only while its token is the mark. The indexes, which 0.6.0 did not create, find
/// the marks that a write or an expiry changes.
const ADD_READ_TABLE: &str = "CREATE TABLE IF NOT EXISTS lock_read (
      entry INTEGER NOT NULL, lock TEXT NOT NULL, token INTEGER NOT NULL, version INTEGER NOT NULL,
      PRIMARY KEY (entry, lock)
    ) STRICT, WITHOUT ROWID;
    CREATE TRIGGER IF NOT EXISTS lock_read_removal AFTER DELETE ON lock_mark
    BEGIN DELETE FROM lock_read WHERE entry = old.entry AND lock = old.lock; END;
    CREATE INDEX lock_mark_current ON lock_mark (entry) WHERE stale = 0;
    CREATE INDEX lock_read_version ON lock_read (entry, version)";

pub(super) struct SqliteTables<'a>(pub(super) &'a Connection);

/// Drops all expired operations, in transactions that are short enough for other writers to wait.
pub(super) async fn purge_history(thread: &ConnectionThread) -> Result<u64, StoreError> {
    const CHUNK_SIZE: usize = 2000;
    let mut total = 0;
    loop {
        let (timestamped, dropped) = thread
            .transaction(|transaction| SqliteTables(transaction).expire_operation_ids(now(), CHUNK_SIZE))
            .await?;
        total += dropped as u64;
        if timestamped.max(dropped) < CHUNK_SIZE {
            return Ok(total);
        }
        // Pause so that other processes can get the write lock. They poll at intervals of up to 100 ms.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

impl SqliteTables<'_> {
    pub(super) fn execute(&self, sql: &str, params: &[&dyn ToSql]) -> Result<(), JobError> {
        self.0.prepare_cached(sql)?.execute(params)?;
        Ok(())
    }

    pub(super) fn first<T>(
        &self,
        sql: &str,
        params: &[&dyn ToSql],
        decode: fn(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Option<T>, JobError> {
        Ok(self.0.prepare_cached(sql)?.query_row(params, decode).optional()?)
    }

    pub(super) fn all<T>(
        &self,
        sql: &str,
        params: &[&dyn ToSql],
        decode: fn(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>, JobError> {
        Ok(self.0.prepare_cached(sql)?.query_map(params, decode)?.collect::<Result<_, _>>()?)
    }

    /// Adds a timestamp to up to `limit` operation IDs that earlier releases recorded without one, and drops
    /// up to `limit` expired IDs. Returns both counts.
    fn expire_operation_ids(&self, now: i64, limit: usize) -> Result<(usize, usize), JobError> {
        self.extend_schema("applied_age", ADD_TIMESTAMP_COLUMN)?;
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        // Change each row by its primary key. For `WHERE (entry, version) IN (..)`, SQLite may scan the whole table.
        let primary_key = |row: &Row<'_>| Ok((row.get::<_, i64>(0)?, row.get::<_, i64>(1)?));
        let unstamped = self.all(UNSTAMPED_OPERATIONS, params![limit], primary_key)?;
        for (entry, version) in &unstamped {
            let sql = "UPDATE applied SET recorded = ?3 WHERE entry = ?1 AND version = ?2";
            self.execute(sql, params![entry, version, now])?;
        }
        let expired = self.all(EXPIRED_OPERATIONS, params![limit, history_cutoff(now)], primary_key)?;
        for (entry, version) in &expired {
            self.execute("DELETE FROM applied WHERE entry = ?1 AND version = ?2", params![entry, version])?;
        }
        Ok((unstamped.len(), expired.len()))
    }

    /// Runs `statements`, unless the schema already has the object `name`.
    fn extend_schema(&self, name: &str, statements: &str) -> Result<(), JobError> {
        if self.first("SELECT 1 FROM sqlite_schema WHERE name = ?1", &[&name], |_| Ok(()))?.is_none() {
            self.0.execute_batch(statements)?;
        }
        Ok(())
    }

    /// The marks of the entry `?1` that meet a condition.
    fn marks(&self, condition: &str, params: &[&dyn ToSql]) -> Result<Vec<RecordedToken>, JobError> {
        let sql = format!(
            "SELECT lock, token, stale, r.version FROM lock_mark m LEFT JOIN lock_read r USING (entry, lock, token)
             WHERE m.entry = ?1 {condition}"
        );
        self.all(&sql, params, |row| {
            let token = FencingToken::from_wire(unsigned(row, 1)?);
            let mark = HighWaterMark { lock: row.get(0)?, token, stale: row.get(2)? };
            Ok(RecordedToken { mark, read_version: row.get::<_, Option<i64>>(3)?.map(i64::cast_unsigned) })
        })
    }

    fn find(&self, key: &str) -> Result<Option<i64>, JobError> {
        self.first("SELECT id FROM entry WHERE key = ?1", &[&key], |row| row.get(0))
    }

    fn find_or_create(&self, key: &str) -> Result<i64, JobError> {
        if let Some(id) = self.find(key)? {
            return Ok(id);
        }
        self.execute("INSERT INTO entry (key, version) VALUES (?1, 0)", &[&key])?;
        Ok(self.0.last_insert_rowid())
    }
}

impl Tables for SqliteTables<'_> {
    type Error = JobError;
    #[cfg(feature = "metrics")]
    const NAME: &'static str = "sqlite";

    fn backend(&self) -> Result<Option<BackendId>, JobError> {
        let name = self.first("SELECT backend FROM store", &[], |row| row.get::<_, Option<String>>(0))?;
        Ok(name.flatten().map(BackendId::new))
    }

    fn set_backend(&mut self, backend: &BackendId) -> Result<(), JobError> {
        self.execute("UPDATE store SET backend = ?1", &[&backend.as_str()])
    }

    fn other_dimension(&self, given: usize) -> Result<Option<usize>, JobError> {
        Vectors(self.0).other_dimension(given)
    }

    fn expired(&self, now: i64, limit: usize) -> Result<Vec<String>, JobError> {
        let mut statement =
            self.0.prepare_cached("SELECT key FROM entry INDEXED BY entry_expiry WHERE expires <= ?1")?;
        Ok(statement.query_map([now], |row| row.get(0))?.take(limit).collect::<Result<_, _>>()?)
    }

    fn metadata(&self, key: &str) -> Result<Metadata, JobError> {
        let sql = "SELECT version, created, updated, expires, ttl FROM entry WHERE key = ?1";
        Ok(self.first(sql, &[&key], metadata)?.unwrap_or_default())
    }

    fn read_entry(&self, key: &str, embeddings: bool) -> Result<Read<Entry>, JobError> {
        let sql = "SELECT version, created, updated, expires, ttl, value, id FROM entry WHERE key = ?1";
        let row = self.first(sql, &[&key], |row| Ok((metadata(row)?, row.get(5)?, row.get(6)?)))?;
        let Some((metadata, value, id)) = row else { return Ok(Read::Missing { version: 0 }) };
        if !embeddings {
            return Ok(metadata.read(key, value, Vec::new()));
        }
        let vectors = Vectors(self.0);
        Ok(with_source(metadata.read(key, value, vectors.read(id)?), vectors.source(id)?))
    }

    fn put(
        &mut self,
        key: &str,
        metadata: Metadata,
        value: Option<Vec<u8>>,
        embeddings: Option<Vec<Vec<f32>>>,
    ) -> Result<(), JobError> {
        let id = self.find_or_create(key)?;
        let vectors = Vectors(self.0);
        let kept = if embeddings.is_none() && value.is_some() { vectors.source(id)? } else { None };
        self.execute(
            "UPDATE entry SET value = ?2, version = ?3, created = ?4, updated = ?5, expires = ?6, ttl = ?7
             WHERE id = ?1",
            params![
                id,
                value,
                metadata.version.cast_signed(),
                metadata.created,
                metadata.updated,
                metadata.expires,
                metadata.ttl
            ],
        )?;
        match (embeddings, kept) {
            (Some(embeddings), _) => vectors.write_supplied(id, &embeddings),
            (None, Some(source)) => vectors.insert_source(id, &source.outdated()),
            (None, None) => Ok(()),
        }
    }

    fn set_computed(&mut self, key: &str, computed: ComputedEmbeddings) -> Result<(), JobError> {
        let id = self
            .first("SELECT id FROM entry WHERE key = ?1 AND value IS NOT NULL", &[&key], |row| row.get(0))?;
        id.map_or(Ok(()), |id| Vectors(self.0).write_computed(id, &computed))
    }

    fn forget(&mut self, key: &str) -> Result<(), JobError> {
        let Some(id) = self.find(key)? else { return Ok(()) };
        Vectors(self.0).write_supplied(id, &[])?;
        self.execute("DELETE FROM lock_mark WHERE entry = ?1", &[&id])?;
        self.execute("DELETE FROM reservation WHERE entry = ?1", &[&id])?;
        self.execute("DELETE FROM applied WHERE entry = ?1", &[&id])?;
        self.execute("DELETE FROM entry WHERE id = ?1", &[&id])
    }

    fn recorded_tokens(&self, key: &str, needed: Needed<'_>) -> Result<Vec<RecordedToken>, JobError> {
        self.extend_schema("lock_read_version", ADD_READ_TABLE)?;
        let Some(id) = self.find(key)? else { return Ok(Vec::new()) };
        match needed {
            Needed::ToAdmit("") => self.marks("", params![id]),
            Needed::ToAdmit(lock) => self.marks("AND m.lock IN ('', ?2)", params![id, lock]),
            Needed::ToNoteWrite(lock) => self.marks(
                "AND m.lock IN (SELECT ?2 UNION ALL
                   SELECT lock FROM lock_mark INDEXED BY lock_mark_current WHERE entry = ?1 AND stale = 0)",
                params![id, lock],
            ),
            Needed::ToNoteExpiry(version) => self.marks(
                "AND m.lock IN (SELECT lock FROM lock_read INDEXED BY lock_read_version WHERE entry = ?1 AND version = ?2)",
                params![id, version.cast_signed()],
            ),
        }
    }

    fn record_token(&mut self, key: &str, recorded: RecordedToken) -> Result<(), JobError> {
        let RecordedToken { mark, read_version } = recorded;
        let id = self.find_or_create(key)?;
        let token = mark.token.get().cast_signed();
        self.execute(
            "REPLACE INTO lock_mark VALUES (?1, ?2, ?3, ?4)",
            params![id, mark.lock, token, mark.stale],
        )?;
        let Some(version) = read_version.map(u64::cast_signed) else { return Ok(()) };
        self.execute("REPLACE INTO lock_read VALUES (?1, ?2, ?3, ?4)", params![id, mark.lock, token, version])
    }

    fn reserved_until(&self, key: &str) -> Result<Option<i64>, JobError> {
        let sql = "SELECT until FROM entry JOIN reservation r ON r.entry = id WHERE key = ?1";
        self.first(sql, &[&key], |row| row.get(0))
    }

    fn reserve(&mut self, key: &str, until: Option<i64>) -> Result<(), JobError> {
        let id = self.find_or_create(key)?;
        match until {
            Some(until) => self.execute("REPLACE INTO reservation VALUES (?1, ?2)", &[&id, &until]),
            None => self.execute("DELETE FROM reservation WHERE entry = ?1", &[&id]),
        }
    }

    fn find_operation(&self, key: &str, operation_id: Operation) -> Result<Option<(u64, Vec<u8>)>, JobError> {
        self.first(
            "SELECT a.version, receipt FROM entry JOIN applied a ON a.entry = id WHERE key = ?1 AND operation = ?2",
            params![key, operation_id.0.to_be_bytes()],
            |row| Ok((unsigned(row, 0)?, row.get(1)?)),
        )
    }

    fn record_operation(
        &mut self,
        key: &str,
        operation_id: Operation,
        version: u64,
        receipt: Vec<u8>,
        now: i64,
    ) -> Result<(), JobError> {
        let id = self.find_or_create(key)?;
        let version = version.cast_signed();
        self.execute(
            "INSERT INTO applied (entry, version, operation, receipt, recorded) VALUES (?1, ?2, ?3, ?4, ?5)",
            params![id, version, operation_id.0.to_be_bytes(), receipt, now],
        )?;
        self.execute(
            "DELETE FROM applied WHERE entry = ?1 AND version <= ?2",
            params![id, version - REMEMBERED as i64],
        )
    }

    fn expire_history(&mut self, now: i64, limit: usize) -> Result<usize, JobError> {
        Ok(self.expire_operation_ids(now, limit)?.1)
    }
}

fn metadata(row: &Row<'_>) -> rusqlite::Result<Metadata> {
    Ok(Metadata {
        version: unsigned(row, 0)?,
        created: row.get(1)?,
        updated: row.get(2)?,
        expires: row.get(3)?,
        ttl: row.get(4)?,
    })
}

pub(super) fn unsigned(row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
    row.get(column).map(i64::cast_unsigned)
}
