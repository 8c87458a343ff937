//! Opens the file, checks that it is a redfence store, and creates or migrates its schema.

use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, Row, Transaction};

use super::fault::{JobError, is_busy, open_error};
use super::group::in_transaction;
use super::{extension, new_file, removed};
use crate::memory::builtin::upgrade;
use crate::memory::store::key_range::upgrade_marker;
use crate::memory::{StoreError, StoreOptions};

/// How long opening waits for the locks of other connections.
const TIMEOUT: Duration = Duration::from_secs(10);

/// "rdfn" in ASCII. In the file's header, it identifies a redfence store.
const APPLICATION_ID: i64 = 0x7264_666e;

/// Element `n` migrates the schema from version `n` to `n + 1`. Version 0 is an empty file.
const MIGRATIONS: [&str; 2] = [include_str!("schema_1.sql"), include_str!("schema_2.sql")];

const SCHEMA_VERSION: i64 = MIGRATIONS.len() as i64;

pub(super) fn open(path: &Path, store: &str, options: &StoreOptions) -> Result<Connection, JobError> {
    if matches!(path.try_exists(), Ok(false)) && !path.as_os_str().as_encoded_bytes().starts_with(b"file:") {
        options.check_migration_allowed(store, 0)?;
    }
    let connection = new_file::open(path).map_err(|error| open_error(path, store, error))?;
    // Refuse paths such as `:memory:`, which name an in-memory or temporary database and would give each
    // connection a separate store.
    if !is_in_a_file(&connection)? {
        return Err(not_a_file_error());
    }
    let mut connection = match prepare(connection, store, options) {
        Err(JobError::BeforeCommit(error)) => return Err(open_error(path, store, error)),
        prepared => prepared?,
    };
    if !options.existing_only {
        let recorded = removed::record(&mut connection).map_err(|fault| fault.into_store_error(store));
        upgrade::report_removed_keys(store, options, recorded)?;
    }
    Ok(connection)
}

fn is_in_a_file(connection: &Connection) -> rusqlite::Result<bool> {
    let named = |row: &Row<'_>| Ok(row.get_ref(2)?.as_bytes_or_null()?.is_some_and(|name| !name.is_empty()));
    connection.pragma_query_value(None, "database_list", named)
}

fn not_a_file_error() -> JobError {
    let problem = "this path opens a separate in-memory database for each handle: use \
                   SqliteStore::open_in_memory and clone it, or name a file";
    StoreError::Address { problem: problem.to_owned() }.into()
}

/// Opens an in-memory database that is private to the connection.
pub(super) fn open_in_memory(store: &str) -> Result<Connection, JobError> {
    prepare(Connection::open_in_memory()?, store, &StoreOptions::default())
}

fn prepare(mut connection: Connection, store: &str, options: &StoreOptions) -> Result<Connection, JobError> {
    connection.busy_timeout(TIMEOUT)?;
    connection.set_prepared_statement_cache_capacity(96);
    // Enable the query planner stability guarantee. Without it, SQLite prepares a statement again whenever
    // the bounds of its key range change.
    connection.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    extension::load(&connection)?;
    // Acknowledged writes must survive a power loss: losing a recorded token would admit a stale holder.
    connection.pragma_update(None, "synchronous", "FULL")?;
    // On macOS, `fsync` leaves the data in the drive's cache. Other systems ignore this setting.
    connection.pragma_update(None, "fullfsync", true)?;
    // When two connections create the file at once, SQLite avoids a deadlock by failing one as busy without
    // waiting. So retry here.
    let tries = 200;
    let pause = TIMEOUT / 200;
    for _ in 1..tries {
        match create_or_migrate(&mut connection, store, options) {
            Err(JobError::BeforeCommit(error) | JobError::Commit(error)) if is_busy(&error) => {
                std::thread::sleep(pause)
            }
            result => return result.map(|()| connection),
        }
    }
    create_or_migrate(&mut connection, store, options).map(|()| connection)
}

/// Writes nothing if the file is up to date, so that opening it does not wait for another writer.
fn create_or_migrate(
    connection: &mut Connection,
    store: &str,
    options: &StoreOptions,
) -> Result<(), JobError> {
    let found = version(&connection.transaction()?, store)?;
    if found == SCHEMA_VERSION {
        // Enable the write-ahead log here too, because a copy made by `VACUUM INTO` has the schema but no
        // log.
        let read_only = options.existing_only || connection.is_readonly("main")?;
        return if read_only { Ok(()) } else { enable_wal(connection, store) };
    }
    options.check_migration_allowed(store, found)?;
    enable_wal(connection, store)?;
    let found = in_transaction(connection, |transaction| {
        // Another connection may have migrated the file meanwhile.
        let found = version(transaction, store)?;
        migrate(transaction, found).map(|()| found)
    })?;
    upgrade::log_migration(store, found, SCHEMA_VERSION);
    Ok(())
}

fn migrate(transaction: &Transaction<'_>, found: i64) -> Result<(), JobError> {
    let done = usize::try_from(found).unwrap_or(0);
    for step in MIGRATIONS.iter().skip(done) {
        transaction.execute_batch(step)?;
    }
    if found == 1 {
        let sql = "INSERT OR IGNORE INTO entry (key, value, version) VALUES (?1, CAST('1' AS BLOB), 1)";
        transaction.execute(sql, [upgrade_marker()])?;
    }
    transaction.pragma_update(None, "application_id", APPLICATION_ID)?;
    transaction.pragma_update(None, "user_version", SCHEMA_VERSION)?;
    Ok(())
}

/// Returns the schema version, or 0 for an empty file. Fails for another program's database. The transaction
/// keeps the reads consistent while another connection creates the schema.
fn version(transaction: &Transaction<'_>, store: &str) -> Result<i64, JobError> {
    let number = |name| transaction.pragma_query_value(None, name, |row| row.get::<_, i64>(0));
    let application = number("application_id")?;
    let found = number("user_version")?;
    if application == APPLICATION_ID {
        let newer = StoreError::Schema { store: store.to_owned(), found, known: SCHEMA_VERSION };
        return if found > SCHEMA_VERSION { Err(newer.into()) } else { Ok(found) };
    }
    let tables =
        transaction.query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get::<_, i64>(0))?;
    if application == 0 && found == 0 && tables == 0 {
        return Ok(0);
    }
    Err(refused(store, "the database belongs to another program"))
}

/// Enables the write-ahead log, so that readers and a writer do not block each other. The setting is
/// persistent.
fn enable_wal(connection: &Connection, store: &str) -> Result<(), JobError> {
    let mode =
        connection.pragma_update_and_check(None, "journal_mode", "WAL", |row| row.get::<_, String>(0))?;
    match mode.as_str() {
        "wal" => Ok(()),
        "memory" if !is_in_a_file(connection)? => Ok(()),
        "memory" => Err(not_a_file_error()),
        _ => Err(refused(store, "cannot enable the write-ahead log; is the file on a network file system?")),
    }
}

fn refused(store: &str, why: &str) -> JobError {
    StoreError::Refused { store: store.to_owned(), source: why.into() }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_are_synced_past_the_cache_of_the_drive() {
        let folder = tempfile::tempdir().unwrap();
        let opened = open(&folder.path().join("store"), "store", &StoreOptions::default());
        let connection = opened.expect("a store");
        let setting = |name| connection.pragma_query_value(None, name, |row| row.get::<_, i32>(0)).unwrap();
        assert_eq!((setting("synchronous"), setting("fullfsync")), (2, 1));
    }
}
