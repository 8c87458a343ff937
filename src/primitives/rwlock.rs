//! The requests and guards of a read-write lock.

use std::ops::Deref;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::request::{Request, Settings};
use super::rwlock_driver::enter;
use crate::lease::error::{AcquireError, ConfigError};
use crate::lock::{DistributedLock, Lease, LockGuard, ReleaseReport, RunError};
use crate::proto::memory::Fence;
use crate::proto::primitives::rwlock::Access;

/// The maximum number of readers that hold one read-write lock at once. Further readers wait.
pub const MAX_READERS: u32 = crate::proto::primitives::rwlock::MAX_READERS;

/// The type parameter of a [`ReadRequest`], which holds the lock's name.
#[derive(Clone, Debug)]
pub struct Read(String);

/// The type parameter of a [`WriteRequest`], which holds the lock's name.
#[derive(Clone, Debug)]
pub struct Write(String);

/// What [`DistributedLock::read`] returns.
pub type ReadRequest = Request<Read>;

/// What [`DistributedLock::write`] returns.
pub type WriteRequest = Request<Write>;

tokio::task_local! {
    /// The read-write locks whose `run` encloses the current future.
    static ENCLOSING: Vec<(DistributedLock, String, Access)>;
}

impl DistributedLock {
    /// Prepares the acquisition of a read lock. Up to [`MAX_READERS`] readers hold it at once, and no
    /// [writer](Self::write) beside them. Readers and writers wait in one queue, in order of arrival,
    /// except that consecutive readers of one client enter together.
    ///
    /// Each reader has an ordinary lock of its own, named `NAME/reader-INDEX`. A plain
    /// [`lock`](Self::lock) of the same name does not wait for readers.
    ///
    /// A reader admits up to 15 readers of its client that are directly behind it, if they have its TTL and
    /// `max_hold`. It holds `NAME` while it enters. If it cannot extend that lock, it queues again at the
    /// back. If it dies meanwhile, it delays all others: on Redis by at most 3 s by default, and in a
    /// downgrade or on other back ends by its TTL. Metrics and logs count each of the underlying locks.
    ///
    /// ```no_run
    /// # async fn example(locks: redfence::DistributedLock) -> Result<(), redfence::RunError> {
    /// locks.read("index").run(|_| async { println!("searching") }).await?;
    /// locks.write("index").run(|lease| async move { println!("rebuilding with {:?}", lease.token()) }).await
    /// # }
    /// ```
    pub fn read(&self, name: impl AsRef<str>) -> ReadRequest {
        let name = name.as_ref();
        Request::new(self, Read(name.to_owned()))
    }

    /// Prepares the acquisition of a write lock, which excludes all other writers and
    /// [readers](Self::read). Its lease is that of the ordinary lock `name`, so writers' tokens increase.
    ///
    /// A read lock cannot be upgraded: release it first, or this waits for it.
    ///
    /// A writer holds back the later readers of its own process at once, but those of other processes only
    /// when the waiters ahead of it in its process have left the queue. While it waits for readers on Redis,
    /// it holds `name` with a short TTL: at most 3 s, or four node timeouts if that is longer. Other back
    /// ends use its whole TTL. If it loses the lock during that wait, it queues again.
    ///
    /// After a break, the writer can be valid beside later readers and writers until it notices. A store
    /// rejects it after a later writer's token or a reader's [barrier](ReadGuard::barrier).
    pub fn write(&self, name: impl AsRef<str>) -> WriteRequest {
        let name = name.as_ref();
        Request::new(self, Write(name.to_owned()))
    }
}

impl Request<Read> {
    /// Waits for earlier writers, and for a free reader slot. Cancel-safe.
    ///
    /// # Errors
    /// As [`DistributedLock::acquire`]. [`ConfigError::Nested`] within a writer's
    /// [`run`](WriteRequest::run).
    pub async fn acquire(self) -> Result<ReadGuard, AcquireError> {
        refuse_nesting(&self.settings, &self.kind.0, Access::Read)?;
        let (guard, barrier) = enter(&self.settings, &self.kind.0, Access::Read, None).await?;
        Ok(ReadGuard { guard, barrier })
    }

    /// Fails if a writer holds or awaits the lock, or if it has [`MAX_READERS`] readers. It queues behind
    /// readers that are entering, and takes about half a second to report a writer.
    ///
    /// It also gives up if a check for a writer is inconclusive, or if the checks show no change for 4 s.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    pub async fn try_acquire(self) -> Result<ReadGuard, AcquireError> {
        self.timeout(Duration::ZERO).acquire().await
    }

    /// Runs work under the read lock; see [`DistributedLock::run`].
    ///
    /// # Errors
    /// As [`DistributedLock::run`].
    pub async fn run<T, F>(self, work: impl FnOnce(Lease) -> F) -> Result<T, RunError>
    where
        F: Future<Output = T>,
    {
        let lock = (self.settings.locks.clone(), self.kind.0.clone(), Access::Read);
        run(lock, self.for_work().acquire().await?.guard, work).await
    }
}

impl Request<Write> {
    /// Waits for earlier writers and readers. Later ones wait meanwhile. Cancel-safe.
    ///
    /// # Errors
    /// As [`DistributedLock::acquire`]. [`ConfigError::Nested`] within a reader's or writer's `run`.
    pub async fn acquire(self) -> Result<WriteGuard, AcquireError> {
        refuse_nesting(&self.settings, &self.kind.0, Access::Write)?;
        let (guard, _) = enter(&self.settings, &self.kind.0, Access::Write, None).await?;
        Ok(WriteGuard { guard, settings: self.settings })
    }

    /// Tries once, and does not wait for a reader or another writer.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    pub async fn try_acquire(self) -> Result<WriteGuard, AcquireError> {
        self.timeout(Duration::ZERO).acquire().await
    }

    /// Runs work under the write lock; see [`DistributedLock::run`].
    ///
    /// # Errors
    /// As [`DistributedLock::run`].
    pub async fn run<T, F>(self, work: impl FnOnce(Lease) -> F) -> Result<T, RunError>
    where
        F: Future<Output = T>,
    {
        let lock = (self.settings.locks.clone(), self.kind.0.clone(), Access::Write);
        run(lock, self.for_work().acquire().await?.guard, work).await
    }
}

impl IntoFuture for Request<Read> {
    type Output = Result<ReadGuard, AcquireError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

impl IntoFuture for Request<Write> {
    type Output = Result<WriteGuard, AcquireError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

async fn run<T, F>(
    lock: (DistributedLock, String, Access),
    guard: LockGuard,
    work: impl FnOnce(Lease) -> F,
) -> Result<T, RunError>
where
    F: Future<Output = T>,
{
    let mut enclosing = ENCLOSING.try_with(Clone::clone).unwrap_or_default();
    enclosing.push(lock);
    ENCLOSING.scope(enclosing, guard.run_under(work)).await
}

/// Refuses an acquisition that would wait for the `run` that encloses it.
fn refuse_nesting(settings: &Settings, name: &str, access: Access) -> Result<(), ConfigError> {
    let conflicts = |(locks, held, how): &(DistributedLock, String, Access)| {
        locks.is_clone_of(&settings.locks) && held == name && [access, *how].contains(&Access::Write)
    };
    match ENCLOSING.try_with(|enclosing| enclosing.iter().any(conflicts)) {
        Ok(true) => Err(ConfigError::Nested { resource: name.to_owned() }),
        _ => Ok(()),
    }
}

/// A held read lock. It dereferences to the [`LockGuard`] of the reader's own lock, and so to its [`Lease`].
///
/// Its [`fence`](Lease::fence) belongs to that lock, so in a store that keeps one token per lock, concurrent
/// readers do not fence each other out.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct ReadGuard {
    guard: LockGuard,
    barrier: Option<Fence>,
}

impl ReadGuard {
    /// A fence that is newer than those of earlier writers, and older than those of later ones.
    ///
    /// After a read with it, the store rejects a paused writer's late write to that key. Ignore the read's
    /// result: if it is fenced, a later reader has already had the same effect. `None` in classic mode.
    ///
    /// After a [downgrade](WriteGuard::downgrade), it has that writer's own token.
    pub fn barrier(&self) -> Option<&Fence> {
        self.barrier.as_ref()
    }

    /// Releases this reader's lock only; see [`LockGuard::release`].
    pub async fn release(self) -> ReleaseReport {
        self.guard.release().await
    }

    /// The guard of the reader's own lock, which keeps writers out for as long as it is held.
    pub fn into_inner(self) -> LockGuard {
        self.guard
    }
}

/// A held write lock. It dereferences to a [`LockGuard`], and so to its [`Lease`].
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct WriteGuard {
    guard: LockGuard,
    settings: Settings,
}

impl WriteGuard {
    /// Exchanges the write lock for a read lock with the same settings. No other writer comes in between.
    ///
    /// # Errors
    /// [`AcquireError::LostWhileWaiting`] if the write lock was lost or broken first, or cannot be
    /// extended. Otherwise as [`ReadRequest::acquire`]. The write lock is released in every case.
    pub async fn downgrade(self) -> Result<ReadGuard, AcquireError> {
        let name = self.guard.resource().to_owned();
        let (guard, barrier) = enter(&self.settings, &name, Access::Read, Some(self.guard)).await?;
        Ok(ReadGuard { guard, barrier })
    }

    /// Releases the lock; see [`LockGuard::release`].
    pub async fn release(self) -> ReleaseReport {
        self.guard.release().await
    }

    /// The ordinary guard, which keeps readers and writers out for as long as it is held.
    pub fn into_inner(self) -> LockGuard {
        self.guard
    }
}

impl Deref for ReadGuard {
    type Target = LockGuard;

    fn deref(&self) -> &LockGuard {
        &self.guard
    }
}

impl Deref for WriteGuard {
    type Target = LockGuard;

    fn deref(&self) -> &LockGuard {
        &self.guard
    }
}
