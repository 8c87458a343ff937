//! The settings of one update, and the driver of its steps.

use std::path::{Path, PathBuf};
use std::time::Duration;

use redfence_proto::memory::file::{Event, FileUpdate, Locking, Outcome, Step};

use super::content::Content;
use super::error::FileError;
use super::target::resolve;
use super::writer::Writer;
use crate::lease::Lease;
use crate::lease::error::AcquireError;
use crate::lock::{DistributedLock, LockGuard, LockState, Overview};

/// Python's `_async/files.py` has the same two values.
const MAX_ATTEMPTS: u32 = 10;

/// The longest pause doubles from this. Writers that share a lease, or use other lock services, need it to take turns.
const BASE_PAUSE: Duration = Duration::from_millis(10);

impl DistributedLock {
    /// Passes the file's content to `change`, replaces the file with the result, and returns that.
    ///
    /// The type of the [`Content`] selects bytes, text or JSON. A missing file is `None`. `change` runs again if another
    /// writer came first, so it must have no other effect. The call waits for the file's [lock](super::lock_name)
    /// without a time limit. That lock is not reentrant, so `change` must not update the same file.
    ///
    /// If the future is dropped, the file has either its old content or the new.
    ///
    /// # Errors
    /// See [`FileError`].
    pub async fn update_file<C: Content>(
        &self,
        path: impl AsRef<Path>,
        change: impl FnMut(Option<C>) -> C,
    ) -> Result<C, FileError> {
        self.file(path).update(change).await
    }

    /// Prepares an update of a file with its own settings, or with a function that is asynchronous or can fail.
    pub fn file(&self, path: impl AsRef<Path>) -> FileRequest {
        let path = path.as_ref().to_owned();
        FileRequest {
            locks: self.clone(),
            path,
            ttl: None,
            timeout: None,
            label: None,
            leases: Vec::new(),
            is_locked: false,
            owners: Vec::new(),
        }
    }
}

/// The settings of updates of one file. [`DistributedLock::file`] returns it.
#[derive(Clone, Debug)]
#[must_use = "nothing happens before update or try_update"]
pub struct FileRequest {
    locks: DistributedLock,
    path: PathBuf,
    ttl: Option<Duration>,
    timeout: Option<Duration>,
    label: Option<String>,
    leases: Vec<Lease>,
    is_locked: bool,
    /// Unless this is empty, the file's lock must have one of these owner values.
    owners: Vec<String>,
}

impl FileRequest {
    /// How long a paused or killed writer blocks the others. Overrides [`LockBuilder::ttl`](crate::LockBuilder::ttl).
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// Limits each wait for the lock. Default: no limit.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Overrides [`LockBuilder::label`](crate::LockBuilder::label).
    pub fn label(self, text: impl AsRef<str>) -> Self {
        let text = text.as_ref();
        Self { label: Some(text.to_owned()), ..self }
    }

    /// Updates only while this lease is valid. If it is of the file's own [lock](super::lock_name), the update does not
    /// wait for that lock.
    pub fn under(self, lease: &Lease) -> Self {
        self.under_all(vec![lease.clone()])
    }

    /// For the file tools: like [`under`](Self::under), for several leases.
    #[doc(hidden)]
    pub fn under_all(self, leases: Vec<Lease>) -> Self {
        Self { leases, ..self }
    }

    /// For the command line: a process that waits for this one holds the file's lock.
    #[doc(hidden)]
    pub fn already_locked(self) -> Self {
        Self { is_locked: true, ..self }
    }

    /// For the command line: updates only while the nodes report one of these owner values for the file's lock.
    #[doc(hidden)]
    pub fn while_held_by(self, owners: Vec<String>) -> Self {
        Self { owners, ..self }
    }

    /// See [`DistributedLock::update_file`].
    ///
    /// # Errors
    /// See [`FileError`].
    pub async fn update<C: Content>(&self, mut change: impl FnMut(Option<C>) -> C) -> Result<C, FileError> {
        self.try_update(|old| std::future::ready(Ok(change(old)))).await
    }

    /// Like [`update`](Self::update), for work that is asynchronous or can fail.
    ///
    /// # Errors
    /// See [`FileError`].
    pub async fn try_update<C: Content, E, F>(
        &self,
        mut work: impl FnMut(Option<C>) -> F,
    ) -> Result<C, FileError<E>>
    where
        F: Future<Output = Result<C, E>>,
    {
        let path = resolve(&self.path)?;
        let lock_name = path.to_string_lossy();
        let is_held = self.is_locked || self.leases.iter().any(|lease| lease.resource() == lock_name);
        let locking = if is_held { Locking::ByCaller } else { Locking::PerAttempt };
        let mut writer = Writer::new(path.clone(), FileUpdate::new(locking, MAX_ATTEMPTS));
        writer.callers_leases.clone_from(&self.leases);
        let asks_nodes = !self.leases.is_empty() || !self.owners.is_empty();
        let mut guard = None;
        let mut result = None;
        loop {
            let event = match writer.update.step() {
                Step::Acquire => match self.acquire(&lock_name).await {
                    Ok(acquired) => {
                        writer.own_lease = Some(guard.insert(acquired).lease().clone());
                        Event::Ready
                    }
                    Err(error) => {
                        result = Some(Err(error.into()));
                        Event::Failed
                    }
                },
                Step::Compute => {
                    let (event, computed) = match compute(&path, writer.old_content(), &mut work).await {
                        Ok((new, bytes)) => (writer.computed(bytes), Ok(new)),
                        Err(error) => (Event::Failed, Err(error)),
                    };
                    result = Some(computed);
                    event
                }
                Step::Compare if Box::pin(self.has_lease_ended(&lock_name)).await => Event::LeaseEnded,
                Step::Release => {
                    guard.take().expect("a release follows an acquisition").release().await;
                    Event::Ready
                }
                Step::Pause { attempts } => {
                    tracing::info!(file = %path.display(), attempts, "repeating the update of a file");
                    let longest = BASE_PAUSE * 2_u32.pow(attempts);
                    self.locks.clock().sleep(longest.mul_f64(self.locks.random_fraction())).await;
                    Event::Ready
                }
                Step::Done(outcome) => return conclude(outcome, path, result, writer),
                _ => {
                    writer = perform_file_steps(writer, asks_nodes).await?;
                    continue;
                }
            };
            writer.update.handle(event);
        }
    }

    /// The caller may have read the file under its lease, so this asks the nodes after the fence. Any later holder
    /// deletes the temporary file.
    async fn has_lease_ended(&self, lock_name: &str) -> bool {
        for lease in &self.leases {
            if self.locks.is_known_lost(lease).await {
                return true;
            }
        }
        if self.owners.is_empty() {
            return false;
        }
        let Ok(reports) = self.locks.inspect(lock_name).await else { return true };
        let lock = Overview::of(&reports, self.locks.quorum());
        lock.state != LockState::Held || lock.holder.is_none_or(|owner| !self.owners.contains(&owner))
    }

    async fn acquire(&self, lock_name: &str) -> Result<LockGuard, AcquireError> {
        let mut request = self.locks.lock(lock_name).for_work();
        if let Some(ttl) = self.ttl {
            request = request.ttl(ttl);
        }
        if let Some(timeout) = self.timeout {
            request = request.timeout(timeout);
        }
        if let Some(label) = &self.label {
            request = request.label(label);
        }
        request.await
    }
}

/// The function's result, and its bytes.
async fn compute<C: Content, E, F>(
    path: &Path,
    old: Option<&[u8]>,
    work: impl FnOnce(Option<C>) -> F,
) -> Result<(C, Vec<u8>), FileError<E>>
where
    F: Future<Output = Result<C, E>>,
{
    let invalid = |problem| FileError::format(path, problem);
    let content = old.map(C::decode).transpose().map_err(invalid)?.flatten();
    let new = work(content).await.map_err(FileError::Work)?;
    let bytes = new.encode(old.unwrap_or_default()).map_err(invalid)?;
    Ok((new, bytes))
}

/// With `asks_nodes`, it returns before a comparison, unless that is its first step.
async fn perform_file_steps(mut writer: Writer, asks_nodes: bool) -> Result<Writer, AcquireError> {
    let performed = tokio::task::spawn_blocking(move || {
        while writer.advance() && !(asks_nodes && writer.update.step() == Step::Compare) {}
        writer
    });
    // A blocking task is cancelled only before it starts.
    performed.await.map_err(|error| {
        error.try_into_panic().map_or(AcquireError::Shutdown, |panic| std::panic::resume_unwind(panic))
    })
}

fn conclude<C, E>(
    outcome: Outcome,
    path: PathBuf,
    result: Option<Result<C, FileError<E>>>,
    writer: Writer,
) -> Result<C, FileError<E>> {
    match (outcome, writer.failure) {
        (Outcome::NotSynced, Some((_, source))) => Err(FileError::NotSynced { path, source }),
        (_, Some((action, source))) => Err(FileError::Io { path, action, source }),
        (Outcome::Conflicts, None) => {
            Err(FileError::Conflicts { path, attempts: MAX_ATTEMPTS, is_open: writer.was_open })
        }
        (Outcome::LeaseLost, None) => Err(FileError::LeaseLost { path }),
        (_, None) => {
            let result = result.expect("the function or the acquisition has a result");
            assert_eq!(result.is_ok(), matches!(outcome, Outcome::Applied | Outcome::Kept));
            result
        }
    }
}
