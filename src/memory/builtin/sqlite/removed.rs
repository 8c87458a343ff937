//! Finds and counts removed keys, and records those from before the [`upgrade`](crate::memory::builtin::upgrade).

use rusqlite::{Connection, params};

use super::fault::JobError;
use super::group::in_transaction;
use crate::memory::builtin::upgrade::{BEFORE_UPGRADE, COMPLETED_VERSION, NEVER_PRUNED};
use crate::memory::store::key_range::{KeyRange, RESERVED, upgrade_marker};
use crate::memory::store::removed_scan::{RemovedKeys, SCAN_SIZE};

const NEEDS_RECORDING: &str = "SELECT EXISTS (SELECT 1 FROM entry WHERE key = ?1
    AND NOT EXISTS (SELECT 1 FROM applied WHERE applied.entry = entry.id AND operation = ?2))";
const RECORD_MARKER: &str =
    "INSERT OR IGNORE INTO applied (entry, version, operation) SELECT id, ?1, ?2 FROM entry WHERE key = ?3";
const RECORD_KEYS: &str = "INSERT OR IGNORE INTO applied (entry, version, operation)
    SELECT id, ?1, ?2 FROM entry WHERE value IS NULL AND version >= ?3 AND instr(key, '/') > 0";

/// Returns the number of keys. Writes nothing if they are recorded already.
pub(super) fn record(connection: &mut Connection) -> Result<u64, JobError> {
    let marker = upgrade_marker();
    let operation_id = BEFORE_UPGRADE.0.to_be_bytes();
    let pending: bool =
        connection.query_row(NEEDS_RECORDING, params![marker, operation_id], |row| row.get(0))?;
    if !pending {
        return Ok(0);
    }
    in_transaction(connection, |transaction| {
        // Another process may have recorded the keys since the check above.
        if transaction.execute(RECORD_MARKER, params![NEVER_PRUNED, operation_id, marker])? == 0 {
            return Ok(0);
        }
        let min_version = COMPLETED_VERSION.cast_signed();
        Ok(transaction.execute(RECORD_KEYS, params![NEVER_PRUNED, operation_id, min_version])? as u64)
    })
}

pub(super) fn scan(connection: &Connection, range: &KeyRange) -> Result<RemovedKeys, JobError> {
    let sql =
        "SELECT key, version, value IS NULL FROM entry WHERE key >= ?1 AND key < ?2 ORDER BY key LIMIT ?3";
    let mut statement = connection.prepare_cached(sql)?;
    let rows = statement.query_map(params![range.from, range.to, SCAN_SIZE as i64], |row| {
        Ok((row.get(0)?, row.get::<_, i64>(1)?.cast_unsigned(), row.get(2)?))
    })?;
    Ok(RemovedKeys::among(rows.collect::<Result<_, _>>()?))
}

/// Examines evenly spaced windows of row IDs. In a small store they cover all rows, so the count is exact.
pub(super) fn count(connection: &Connection) -> Result<u64, JobError> {
    const WINDOWS: i64 = 1000;
    const MAX_WIDTH: i64 = 100;
    let last_id: i64 =
        connection.query_row("SELECT coalesce(max(id), 0) FROM entry", [], |row| row.get(0))?;
    let stride = last_id / WINDOWS + 1;
    let width = stride.min(MAX_WIDTH);
    let sql = "SELECT count(*) FROM entry WHERE id >= ?1 AND id < ?1 + ?2 AND value IS NULL AND +key < ?3";
    let mut statement = connection.prepare(sql)?;
    let mut found = 0;
    for window in 0..WINDOWS {
        found +=
            statement.query_row(params![window * stride, width, RESERVED], |row| row.get::<_, i64>(0))?;
    }
    Ok((found * stride / width).cast_unsigned())
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use super::*;
    use crate::memory::recipes::TaskQueue;
    use crate::memory::{Change, SharedMemory, SqliteStore, StoreOptions};

    /// The store has schema 2 and the marker, but no recorded keys, as the migration of 0.3.0 left it.
    async fn create_unrecorded(path: &Path) {
        drop(SqliteStore::open(path).await.unwrap());
        let rows = "INSERT INTO entry (key, value, version) VALUES (?1, x'31', 1), ('q/done', NULL, 3)";
        Connection::open(path).unwrap().execute(rows, [upgrade_marker()]).unwrap();
    }

    #[tokio::test]
    async fn a_read_only_file_opens_but_fails_a_required_upgrade() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("m");
        create_unrecorded(&path).await;
        let read_only = PathBuf::from(format!("file:{}?mode=ro", path.display()));

        SqliteStore::open_with(read_only.clone(), &StoreOptions::default()).await.unwrap();
        let required = StoreOptions::default().require_upgrade();
        let error = SqliteStore::open_with(read_only, &required).await.unwrap_err();
        assert!(error.with_causes().contains("readonly"), "{}", error.with_causes());
    }

    #[tokio::test]
    async fn a_store_that_0_3_0_upgraded_keeps_its_completed_tasks() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("m");
        create_unrecorded(&path).await;
        let open = async |options: StoreOptions| {
            SharedMemory::new(SqliteStore::open_with(path.clone(), &options).await.unwrap())
        };

        let unrecorded = TaskQueue::new(open(StoreOptions::default().existing_only()).await, "q");
        assert!(!unrecorded.add("done", b"").await.unwrap());
        let memory = open(StoreOptions::default()).await;
        for change in [Change::set(b"1"), Change::set(b"2"), Change::remove()] {
            memory.store().write("q/x", change).await.unwrap();
        }
        assert!(!TaskQueue::new(memory, "q").add("done", b"").await.unwrap());
        assert!(unrecorded.add("x", b"").await.unwrap());
    }
}
