//! The file: opened, recognised, and made what this version expects.

use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, Row, Transaction};

use super::fault::{Fault, is_busy, why_not_opened};
use super::thread::in_transaction;
use super::{extension, removed};
use crate::memory::key_range::upgrade_marker;
use crate::memory::{StoreError, StoreOptions, upgrade};

/// How long one access waits for others to be done with the file.
const TIMEOUT: Duration = Duration::from_secs(10);

/// "rdfn": says in the file's header whose it is.
const APPLICATION: i64 = 0x7264_666e;

/// What makes a file of one version into one of the next; the first makes it from nothing.
const STEPS: [&str; 2] = [include_str!("schema_1.sql"), include_str!("schema_2.sql")];

const KNOWN: i64 = STEPS.len() as i64;

/// Opens a file.
pub(super) fn open(path: &Path, store: &str, options: &StoreOptions) -> Result<Connection, Fault> {
    if matches!(path.try_exists(), Ok(false)) && !path.as_os_str().as_encoded_bytes().starts_with(b"file:") {
        options.permit_migration(store, 0)?;
    }
    let connection = Connection::open(path).map_err(|error| why_not_opened(path, store, error))?;
    // SQLite knows several names for what is in memory, or is deleted when it is closed. Each handle
    // would be a store of its own.
    if !is_in_a_file(&connection)? {
        return Err(no_file());
    }
    let mut connection = match prepared(connection, store, options) {
        Err(Fault::Before(error)) => return Err(why_not_opened(path, store, error)),
        prepared => prepared?,
    };
    if !options.existing_only {
        upgrade::log_recorded(store, removed::record(&mut connection).map_err(|fault| fault.told(store)));
    }
    Ok(connection)
}

fn is_in_a_file(connection: &Connection) -> rusqlite::Result<bool> {
    let named = |row: &Row<'_>| Ok(row.get_ref(2)?.as_bytes_or_null()?.is_some_and(|name| !name.is_empty()));
    connection.pragma_query_value(None, "database_list", named)
}

fn no_file() -> Fault {
    let problem = "this path opens a separate in-memory database for each handle: use \
                   SqliteStore::open_in_memory and clone it, or name a file";
    StoreError::Address { problem: problem.to_owned() }.into()
}

/// Opens a store that is nowhere but in this connection.
pub(super) fn open_in_memory(store: &str) -> Result<Connection, Fault> {
    prepared(Connection::open_in_memory()?, store, &StoreOptions::default())
}

fn prepared(mut connection: Connection, store: &str, options: &StoreOptions) -> Result<Connection, Fault> {
    connection.busy_timeout(TIMEOUT)?;
    connection.set_prepared_statement_cache_capacity(64);
    // Otherwise SQLite prepares a statement again whenever the bounds of its range change.
    connection.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    extension::load(&connection)?;
    // A power loss does not take back what was answered: a mark that falls lets an old holder in
    // again.
    connection.pragma_update(None, "synchronous", "FULL")?;
    // Two that create one file at once: SQLite does not wait where waiting would be a deadlock, and
    // says "busy" at once.
    let (tries, pause) = (200, TIMEOUT / 200);
    for _ in 1..tries {
        match create_or_migrate(&mut connection, store, options) {
            Err(Fault::Before(error) | Fault::Commit(error)) if is_busy(&error) => std::thread::sleep(pause),
            result => return result.map(|()| connection),
        }
    }
    create_or_migrate(&mut connection, store, options).map(|()| connection)
}

/// Writes nothing if the file is what it should be: everybody who opens it would wait for the one
/// who writes.
fn create_or_migrate(connection: &mut Connection, store: &str, options: &StoreOptions) -> Result<(), Fault> {
    let found = version(&connection.transaction()?, store)?;
    if found == KNOWN {
        // A copy made by VACUUM INTO has the schema but no write-ahead log.
        let untouched = options.existing_only || connection.is_readonly("main")?;
        return if untouched { Ok(()) } else { write_ahead(connection, store) };
    }
    options.permit_migration(store, found)?;
    write_ahead(connection, store)?;
    let found = in_transaction(connection, |transaction| {
        // Somebody else may have been faster.
        let found = version(transaction, store)?;
        migrate(transaction, found).map(|()| found)
    })?;
    upgrade::log_migration(store, found, KNOWN);
    Ok(())
}

fn migrate(transaction: &Transaction<'_>, found: i64) -> Result<(), Fault> {
    let done = usize::try_from(found).unwrap_or(0);
    for step in STEPS.iter().skip(done) {
        transaction.execute_batch(step)?;
    }
    if found == 1 {
        let sql = "INSERT OR IGNORE INTO entry (key, value, version) VALUES (?1, CAST('1' AS BLOB), 1)";
        transaction.execute(sql, [upgrade_marker()])?;
    }
    transaction.pragma_update(None, "application_id", APPLICATION)?;
    transaction.pragma_update(None, "user_version", KNOWN)?;
    Ok(())
}

/// The version of our schema in a file that is ours, or empty. All is read in one transaction:
/// whose file it is and what is in it would not belong together if somebody made the schema in
/// between.
fn version(transaction: &Transaction<'_>, store: &str) -> Result<i64, Fault> {
    let number = |name| transaction.pragma_query_value(None, name, |row| row.get::<_, i64>(0));
    let (application, found) = (number("application_id")?, number("user_version")?);
    if application == APPLICATION {
        let newer = StoreError::Schema { store: store.to_owned(), found, known: KNOWN };
        return if found > KNOWN { Err(newer.into()) } else { Ok(found) };
    }
    let tables =
        transaction.query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get::<_, i64>(0))?;
    if application == 0 && found == 0 && tables == 0 {
        return Ok(0);
    }
    Err(refused(store, "the database belongs to another program"))
}

/// Readers and a writer do not wait for each other. The file remembers it.
fn write_ahead(connection: &Connection, store: &str) -> Result<(), Fault> {
    let mode =
        connection.pragma_update_and_check(None, "journal_mode", "WAL", |row| row.get::<_, String>(0))?;
    match mode.as_str() {
        "wal" => Ok(()),
        "memory" if !is_in_a_file(connection)? => Ok(()),
        "memory" => Err(no_file()),
        _ => Err(refused(store, "cannot enable the write-ahead log; is the file on a network file system?")),
    }
}

fn refused(store: &str, why: &str) -> Fault {
    StoreError::Refused { store: store.to_owned(), source: why.into() }.into()
}
