//! Commits concurrent writes in one transaction, so that they share a disk sync.
//!
//! No write is answered before the commit. If one fails, the transaction is rolled back and each write runs again
//! alone, so that it gets its own outcome.

use std::iter;

use rusqlite::{Connection, ErrorCode, Transaction, TransactionBehavior};

use super::fault::{JobError, is_busy};

/// The most writes that share a transaction.
const MAX_GROUP: usize = 64;

/// A job that may write.
pub(super) trait Write: Send {
    /// Whether its caller still waits for it.
    fn is_awaited(&self) -> bool;

    /// Prepares the connection for a transaction that begins with this job.
    fn prepare(&self, connection: &Connection) -> Result<(), JobError>;

    /// Does the work and keeps its output. It is called again after a rollback.
    fn run(&mut self, transaction: &Transaction<'_>) -> Result<(), JobError>;

    /// Sends the output of the latest run, or the error.
    fn reply(self: Box<Self>, committed: Result<(), JobError>);
}

/// Commits `first`, together with the writes that are `waiting` once it has run.
pub(super) fn commit(
    connection: &mut Connection,
    first: Box<dyn Write>,
    waiting: &mut dyn Iterator<Item = Box<dyn Write>>,
) {
    if !first.is_awaited() {
        return;
    }
    let mut group = vec![first];
    match attempt(connection, &mut group, waiting) {
        Ok(()) => group.into_iter().for_each(|write| write.reply(Ok(()))),
        Err(error) if group.len() == 1 => group.remove(0).reply(Err(error)),
        Err(JobError::Commit(error)) if !is_rolled_back(&error) => {
            group.into_iter().for_each(|write| write.reply(Err(JobError::Commit(copy_of(&error)))));
        }
        Err(_) => group.into_iter().for_each(|write| commit(connection, write, &mut iter::empty())),
    }
}

fn attempt(
    connection: &mut Connection,
    group: &mut Vec<Box<dyn Write>>,
    waiting: &mut dyn Iterator<Item = Box<dyn Write>>,
) -> Result<(), JobError> {
    group[0].prepare(connection)?;
    in_transaction(connection, |transaction| {
        group[0].run(transaction)?;
        for mut write in waiting.filter(|write| write.is_awaited()).take(MAX_GROUP - 1) {
            let ran = write.run(transaction);
            group.push(write);
            ran?;
        }
        Ok(())
    })
}

/// Whether a failed commit is known to have no effect. On a full disk, the log lacks the frame that commits it.
fn is_rolled_back(error: &rusqlite::Error) -> bool {
    is_busy(error) || error.sqlite_error_code() == Some(ErrorCode::DiskFull)
}

fn copy_of(error: &rusqlite::Error) -> rusqlite::Error {
    let code = error.sqlite_error().copied();
    let code = code.unwrap_or_else(|| rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_ERROR));
    rusqlite::Error::SqliteFailure(code, Some(error.to_string()))
}

/// Commits if `work` succeeds, and rolls back otherwise.
///
/// A deferred transaction would fail without waiting if another connection wrote between its first read and its
/// first write.
pub(super) fn in_transaction<T>(
    connection: &mut Connection,
    work: impl FnOnce(&Transaction<'_>) -> Result<T, JobError>,
) -> Result<T, JobError> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let output = work(&transaction)?;
    transaction.commit().map_err(JobError::Commit)?;
    Ok(output)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, mpsc};

    use super::*;

    struct Statement {
        sql: &'static str,
        replies: mpsc::Sender<Result<(), JobError>>,
        runs: Arc<AtomicUsize>,
    }

    impl Write for Statement {
        fn is_awaited(&self) -> bool {
            true
        }

        fn prepare(&self, _: &Connection) -> Result<(), JobError> {
            Ok(())
        }

        fn run(&mut self, transaction: &Transaction<'_>) -> Result<(), JobError> {
            self.runs.fetch_add(1, Ordering::Relaxed);
            Ok(transaction.execute_batch(self.sql)?)
        }

        fn reply(self: Box<Self>, committed: Result<(), JobError>) {
            self.replies.send(committed).expect("the test waits");
        }
    }

    /// Returns the replies, the stored rows, and how many statements ran.
    fn commit_all(statements: &[&'static str]) -> (Vec<Result<(), JobError>>, Vec<i64>, usize) {
        let mut connection = Connection::open_in_memory().expect("a database");
        let schema = "PRAGMA foreign_keys = ON; PRAGMA max_page_count = 20;
            CREATE TABLE t (n INTEGER PRIMARY KEY, data, parent REFERENCES t DEFERRABLE INITIALLY DEFERRED)";
        connection.execute_batch(schema).expect("a table");
        let (replies, received) = mpsc::channel();
        let runs = Arc::new(AtomicUsize::new(0));
        let mut writes = statements.iter().map(|sql| -> Box<dyn Write> {
            Box::new(Statement { sql, replies: replies.clone(), runs: Arc::clone(&runs) })
        });
        while let Some(first) = writes.next() {
            commit(&mut connection, first, &mut writes);
        }
        let mut select = connection.prepare("SELECT n FROM t").expect("a query");
        let rows = select.query_map([], |row| row.get(0)).and_then(Iterator::collect).expect("rows");
        (received.try_iter().collect(), rows, runs.load(Ordering::Relaxed))
    }

    const FIRST: &str = "INSERT INTO t (n) VALUES (1)";
    const LAST: &str = "INSERT INTO t (n) VALUES (3)";

    #[test]
    fn a_failed_write_changes_no_other_outcome() {
        let refused = "INSERT INTO t (n) VALUES (2); INSERT INTO t (n) VALUES (2)";
        let too_large_for_the_disk = "INSERT INTO t (n, data) VALUES (2, zeroblob(1000000))";
        for failing in [refused, too_large_for_the_disk] {
            let (replies, rows, _) = commit_all(&[FIRST, failing, LAST]);
            assert_matches!(replies[..], [Ok(()), Err(JobError::BeforeCommit(_)), Ok(())], "{replies:?}");
            assert_eq!(rows, [1, 3]);
        }
    }

    #[test]
    fn writes_run_once_and_none_is_acknowledged_before_their_commit() {
        let fails_at_commit = "INSERT INTO t (n, parent) VALUES (2, 9)";
        let (replies, rows, runs) = commit_all(&[FIRST, fails_at_commit, LAST]);
        assert!(replies.iter().all(|reply| matches!(reply, Err(JobError::Commit(_)))), "{replies:?}");
        assert_eq!((replies.len(), rows.len(), runs), (3, 0, 3));
    }

    #[test]
    fn a_group_is_bounded() {
        let mut statements = vec!["INSERT INTO t (parent) VALUES (-1)"; MAX_GROUP];
        statements.push(LAST);
        let (replies, rows, _) = commit_all(&statements);
        assert_eq!((replies.iter().position(Result::is_ok), rows), (Some(MAX_GROUP), vec![3]));
    }
}
