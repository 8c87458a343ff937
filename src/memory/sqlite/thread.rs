//! Runs a connection on a dedicated thread.
//!
//! SQLite blocks on the disk and on other processes, which would stall the async runtime. Callers therefore
//! send jobs to a thread that runs them one at a time; a single writer also suits SQLite best. The thread
//! ends when its last handle is dropped.

use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use rusqlite::{Connection, Transaction, TransactionBehavior};
use tokio::sync::oneshot;

use super::fault::JobError;
use super::files::OpenFiles;
use crate::lock::clock::{Clock, SystemClock};
use crate::memory::StoreError;

/// Limits the wait for a job that was abandoned while running, and for the final checkpoint.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a job may wait for other connections by default, counted from its arrival.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The longest busy timeout that SQLite accepts.
const MAX_TIMEOUT: Duration = Duration::from_millis(i32::MAX as u64);

type Job = Box<dyn FnOnce(&mut Connection, &OpenFiles) + Send>;

/// A handle to the thread that owns a connection.
#[derive(Clone, Debug)]
pub(super) struct ConnectionThread {
    jobs: mpsc::Sender<Job>,
    store: Arc<str>,
    pub(super) timeout: Duration,
    /// Declared after `jobs`, whose drop ends the thread.
    _close_guard: Option<Arc<CloseGuard>>,
}

/// Waits on drop until the connection is closed. Closing the last connection to a file checkpoints its
/// write-ahead log, and the process must not exit before that.
#[derive(Debug)]
struct CloseGuard(Mutex<mpsc::Receiver<()>>);

impl Drop for CloseGuard {
    fn drop(&mut self) {
        if let Ok(closed) = self.0.get_mut() {
            let _ = closed.recv_timeout(CLOSE_TIMEOUT);
        }
    }
}

impl ConnectionThread {
    /// Spawns the thread, and runs `open` on it.
    pub(super) async fn start(
        store: Arc<str>,
        timeout: Option<Duration>,
        open: impl FnOnce() -> Result<Connection, JobError> + Send + 'static,
    ) -> Result<Self, StoreError> {
        let (jobs, inbox) = mpsc::channel::<Job>();
        let (opened, open_done) = oneshot::channel();
        let (running, closed) = mpsc::channel();
        let work = move || match open() {
            Ok(mut connection) => {
                let files = OpenFiles::of(&connection);
                let _ = opened.send(Ok(()));
                inbox.iter().for_each(|job| job(&mut connection, &files));
                drop(connection);
                drop(running);
            }
            Err(fault) => drop(opened.send(Err(fault))),
        };
        let timeout = timeout.unwrap_or(TIMEOUT).min(MAX_TIMEOUT);
        let thread = Self { jobs, store, timeout, _close_guard: None };
        std::thread::Builder::new()
            .name("redfence sqlite".into())
            .spawn(work)
            .map_err(|error| StoreError::Unavailable { store: thread.name(), source: error.into() })?;
        match open_done.await {
            Ok(Ok(())) => Ok(Self { _close_guard: Some(Arc::new(CloseGuard(closed.into()))), ..thread }),
            Ok(Err(fault)) => Err(fault.into_store_error(&thread.store)),
            Err(_) => Err(thread.exited_error()),
        }
    }

    /// Runs a job on the thread and returns its result. The job is skipped if its caller is cancelled before
    /// it starts.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Connection) -> Result<T, JobError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (reply, output) = oneshot::channel();
        let store = Arc::clone(&self.store);
        let clock = SystemClock::default();
        let deadline = clock.now() + self.timeout;
        let job = move |connection: &mut Connection, files: &OpenFiles| {
            if !reply.is_closed() {
                let run = || -> Result<T, JobError> {
                    files.verify(&store)?;
                    // A job whose timeout has passed in the queue still succeeds if the file is not locked.
                    connection.busy_timeout(deadline.since(clock.now()))?;
                    work(connection)
                };
                let _ = reply.send(run());
            }
        };
        self.jobs.send(Box::new(job)).map_err(|_| self.exited_error())?;
        match output.await {
            Ok(result) => result.map_err(|fault| fault.into_store_error(&self.store)),
            Err(error) => Err(StoreError::Unknown { store: self.name(), source: error.into() }),
        }
    }

    /// Runs a job in a `BEGIN IMMEDIATE` transaction. A deferred transaction would fail without waiting if
    /// another connection wrote between its first read and its first write.
    pub(super) async fn transaction<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, JobError> + Send + 'static,
    ) -> Result<T, StoreError> {
        self.run(|connection| in_transaction(connection, work)).await
    }

    pub(super) fn store(&self) -> &str {
        &self.store
    }

    fn name(&self) -> String {
        self.store.to_string()
    }

    fn exited_error(&self) -> StoreError {
        // The thread is never restarted, so retrying cannot help.
        StoreError::Refused {
            store: self.name(),
            source: "the connection's thread has exited; open the store again".into(),
        }
    }
}

/// Commits if `work` succeeds, and rolls back otherwise.
pub(super) fn in_transaction<T>(
    connection: &mut Connection,
    work: impl FnOnce(&Transaction<'_>) -> Result<T, JobError>,
) -> Result<T, JobError> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let output = work(&transaction)?;
    transaction.commit().map_err(JobError::Commit)?;
    Ok(output)
}
