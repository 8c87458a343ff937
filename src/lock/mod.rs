//! The lock client, its settings and its guards, which are the same for every back end.
//!
//! Start with [`DistributedLock::builder`]. [`error`] and [`report`] describe failures, with each node's reply.
//! [`clock`] has the sources of time and randomness.

mod acquire;
mod admin;
mod builder;
mod check;
mod diagnosis;
mod guard;
mod handle;
mod local_queues;
mod min_hold;
mod min_hold_request;
mod overview;
mod parts;
mod portable;
mod posted_waiters;
mod recovery;
mod run;
mod shared_guard;

use std::time::Duration;

use tracing::Instrument;

pub use acquire::LockRequest;
pub use admin::Admin;
pub use builder::{DEFAULT_TTL, LockBuilder};
pub use check::MAX_RESOURCE_BYTES;
pub use guard::LockGuard;
pub use handle::DistributedLock;
#[doc(hidden)]
pub use min_hold::MinHold;
pub use min_hold_request::MinHoldRequest;
pub use overview::{Broken, Listing, LockState, Overview};
pub use portable::PortableLease;
pub use recovery::{FirstStart, Joined, Nodes};
pub use run::RunError;
pub(crate) use shared_guard::SharedGuard;

pub use crate::backend::JoinStep;
pub use crate::backend::config::DEFAULT_NODE_TIMEOUT;
#[cfg(feature = "postgres-no-provider")]
pub use crate::backend::postgres::{PostgresDeployment, PostgresReplication, PostgresTransaction};
pub use crate::lease::{
    Capabilities, Incarnation, Inspection, Label, Lease, ReleaseReport, Server, Topology, Waiter, clock,
    error, report,
};
#[doc(hidden)]
pub use crate::lease::{recorder, risk};
#[doc(hidden)]
pub use crate::net::address::is_this_machine;
pub use crate::net::connector::{ByteStream, ConnectFuture, Connector};
pub use crate::net::topology::{SentinelReport, regroup_urls};
pub use crate::proto::connection::replication::Wait;
pub use crate::proto::memory::BackendId;
pub use crate::proto::redlock::{LostReason, Mode, ReleaseOutcome};
pub use crate::proto::rejoin::{Availability, JoinOutcome};

use crate::lease::ListFrom;
use crate::proto::{Owner, Quorum};
use crate::spans;
use error::{AcquireError, ConfigError};
use report::{NodeError, Report};

impl DistributedLock {
    /// Returns a builder with the default settings.
    pub fn builder() -> LockBuilder {
        LockBuilder::default()
    }

    /// Requests a lock. Await the request for a guard, or call [`run`](LockRequest::run) to run work under the lock.
    /// Before that, you can set its TTL, timeout, number of attempts and extension.
    ///
    /// ```no_run
    /// # async fn example(locks: redfence::DistributedLock) -> Result<(), redfence::RunError> {
    /// let request = locks.lock("report").timeout(std::time::Duration::from_secs(30));
    /// request.run(async |lease| println!("held: {}", lease.is_held())).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// `try_acquire`, `acquire`, `acquire_timeout`, `run` and `run_timeout` are shorthands for such requests.
    pub fn lock(&self, lock_name: impl AsRef<str>) -> LockRequest {
        LockRequest::new(self.clone(), lock_name.as_ref())
    }

    /// Tries once, and does not wait for another holder. If simultaneous callers split the vote, it is
    /// retried briefly, so that one of them gets the lock.
    ///
    /// Cancel-safe: dropping the future leaves no key behind.
    ///
    /// # Errors
    /// [`AcquireError::Contended`] if another client holds the lock; see [`AcquireError`] for the others.
    /// The result is no `Option`, so match that error:
    ///
    /// ```no_run
    /// # async fn example(locks: redfence::DistributedLock) -> Result<(), redfence::AcquireError> {
    /// let guard = match locks.try_acquire("report").await {
    ///     Err(redfence::AcquireError::Contended { .. }) => return Ok(()),
    ///     other => other?,
    /// };
    /// # Ok(()) }
    /// ```
    pub async fn try_acquire(&self, lock_name: impl AsRef<str>) -> Result<LockGuard, AcquireError> {
        self.lock(lock_name.as_ref()).try_acquire().await
    }

    /// Waits for the lock without a time limit. The lease is extended while the guard lives, unless you set
    /// a [maximum hold](crate::LockBuilder::max_hold). Unlike [`run`](Self::run), this stops no work after a loss.
    ///
    /// Waiters are served in order of arrival. The tasks of one client share one queue entry, so they take
    /// turns with other processes. A release wakes the next waiter, which also polls in case that notice is
    /// lost.
    ///
    /// The lock is not reentrant: a second call waits until the first lease ends.
    ///
    /// Cancel-safe: dropping the future leaves no key behind.
    ///
    /// # Errors
    /// Any error that is not [retryable](AcquireError::is_retryable), without waiting.
    pub async fn acquire(&self, lock_name: impl AsRef<str>) -> Result<LockGuard, AcquireError> {
        self.lock(lock_name.as_ref()).acquire().await
    }

    /// Like [`acquire`](Self::acquire), but waits for at most `timeout`.
    ///
    /// # Errors
    /// The last attempt's error after the timeout, or without waiting one that is not retryable.
    pub async fn acquire_timeout(
        &self,
        lock_name: impl AsRef<str>,
        timeout: Duration,
    ) -> Result<LockGuard, AcquireError> {
        self.lock(lock_name.as_ref()).timeout(timeout).acquire().await
    }

    /// Waits for the lock without a time limit, and runs `work` under it.
    ///
    /// The lock is extended while the work runs, and released when it ends. `work` receives the [`Lease`].
    /// The work is stopped at the [maximum hold](crate::LockBuilder::max_hold), by default after **one hour**.
    ///
    /// If the lock is lost, the work's future is dropped at its next `.await`. That does not stop blocking
    /// code or spawned tasks: pass them the lease's cancellation token, and pass the fencing token to every
    /// write. Nor does it stop child processes; the command `redfence run` does.
    ///
    /// # Errors
    /// [`RunError::Acquire`] if the work was not started, [`RunError::Lost`] if it was stopped.
    pub async fn run<T, F>(
        &self,
        lock_name: impl AsRef<str>,
        work: impl FnOnce(Lease) -> F,
    ) -> Result<T, RunError>
    where
        F: Future<Output = T>,
    {
        self.lock(lock_name.as_ref()).run(work).await
    }

    /// Runs `work` under the lock, and waits for the lock for at most `timeout`; otherwise like
    /// [`run`](Self::run).
    ///
    /// # Errors
    /// [`RunError::Acquire`] if the work was not begun, [`RunError::Lost`] if it was stopped.
    pub async fn run_timeout<T, F>(
        &self,
        lock_name: impl AsRef<str>,
        timeout: Duration,
        work: impl FnOnce(Lease) -> F,
    ) -> Result<T, RunError>
    where
        F: Future<Output = T>,
    {
        self.lock(lock_name.as_ref()).timeout(timeout).run(work).await
    }

    /// The properties of the back end.
    pub fn capabilities(&self) -> Capabilities {
        self.inner.backend.capabilities()
    }

    /// The kind of back end: `redlock`, `etcd`, `zookeeper` or `postgres`.
    pub fn backend_name(&self) -> &'static str {
        self.inner.backend.name()
    }

    /// Identifies the service that issues this lock's tokens. Pass it to the store together with
    /// the token ([`Fence`](crate::memory::Fence)).
    pub fn backend_id(&self) -> BackendId {
        self.inner.id.clone()
    }

    /// The number of nodes, and how many must agree. It is one of one for PostgreSQL, etcd and ZooKeeper.
    pub fn quorum(&self) -> Quorum {
        self.inner.backend.quorum()
    }

    /// The addresses of the nodes, without credentials. One address for the whole of etcd or
    /// ZooKeeper.
    pub fn addresses(&self) -> Vec<String> {
        self.inner.backend.addresses()
    }

    /// Reads the state of a lock from every node. Changes nothing.
    ///
    /// # Errors
    /// If the lock name is invalid.
    pub async fn inspect(
        &self,
        lock_name: impl AsRef<str>,
    ) -> Result<Report<Result<Inspection, NodeError>>, ConfigError> {
        let lock_name = lock_name.as_ref();
        let lock_name = self.checked(lock_name)?;
        Ok(self.inner.backend.inspect(&lock_name).await)
    }

    /// Lists the held locks by name. Changes nothing.
    ///
    /// On Redis it scans all keys under the prefix, in small steps. If the nodes also hold other data, give
    /// the locks a [`prefix`](LockBuilder::prefix).
    ///
    /// ```no_run
    /// # async fn example(locks: redfence::DistributedLock) {
    /// for (resource, lock) in locks.list().await.locks {
    ///     let holder = lock.label.map_or("somebody".to_owned(), |label| label.text);
    ///     println!("{resource}: {holder}, {:?} left", lock.remaining);
    /// }
    /// # }
    /// ```
    pub async fn list(&self) -> Listing {
        self.list_from(ListFrom::AllKeys).await
    }

    /// Like [`list`](Self::list), at a cost that follows the number of locks. Beside many other keys, a client in
    /// fenced mode [may omit](Listing::may_omit_classic) the locks that clients in classic mode hold.
    #[doc(hidden)]
    pub async fn list_indexed(&self) -> Listing {
        self.list_from(ListFrom::Index).await
    }

    /// Asks twice before it reports a node as replaced, for the same reason as an inspection.
    async fn list_from(&self, source: ListFrom) -> Listing {
        let listing = self.list_once(source).await;
        if listing.failed.count(|error| *error == NodeError::Replaced) == 0 {
            return listing;
        }
        self.list_once(source).await
    }

    async fn list_once(&self, source: ListFrom) -> Listing {
        let backend = &self.inner.backend;
        let (survey, (node_locks, unfinished)) =
            futures_util::future::join(backend.survey_votes(), backend.list(source)).await;
        Listing::of(node_locks, unfinished, survey.as_ref(), self.quorum())
    }

    /// Releases a lock by its owner value: for scripts, and after a crash. Prefer
    /// [`LockGuard::release`].
    ///
    /// # Errors
    /// If the resource name is not valid.
    pub async fn release_owner(
        &self,
        lock_name: impl AsRef<str>,
        owner: Owner,
    ) -> Result<Report, ConfigError> {
        let lock_name = lock_name.as_ref();
        let lock_name = self.checked(lock_name)?;
        let released = self.inner.backend.release_owner(&lock_name, owner);
        Ok(released.instrument(spans::release(&lock_name, owner)).await)
    }

    /// Extends a lock by its owner value: for scripts. Prefer [`LockGuard::extend`].
    ///
    /// The extension has succeeded only if a quorum of nodes answers [`report::NodeAnswer::Extended`].
    ///
    /// # Errors
    /// If the resource name is not valid, or the TTL leaves no validity. On PostgreSQL and etcd, if
    /// the TTL is longer than the one that was granted. On ZooKeeper always, since only the holder's
    /// own session can be renewed.
    pub async fn extend_owner(
        &self,
        lock_name: impl AsRef<str>,
        owner: Owner,
        ttl: Duration,
    ) -> Result<Report, ConfigError> {
        let lock_name = lock_name.as_ref();
        let lock_name = self.checked(lock_name)?;
        let ttl = check::checked_ttl(ttl, self.inner.backend.drift())?;
        let extended = self.inner.backend.extend_owner(&lock_name, owner, ttl);
        extended.instrument(spans::extend(&lock_name, owner)).await
    }

    /// Watches the Redis nodes, so that they rejoin even while no lock is requested. It probes them after a
    /// connection has ended, and otherwise every 30 s.
    /// Spawn it in a program that can be idle for long; it runs until it is dropped. On other back
    /// ends it returns at once.
    pub async fn monitor(&self) {
        self.inner.backend.monitor().await;
    }

    /// Waits for background work, such as releases. Returns whether it finished within `timeout`.
    ///
    /// False means that a node which may have a key has not confirmed its release, because it is unreachable
    /// or slow. Such a key expires with its TTL.
    ///
    /// Call it at the end of a program, after the last guard is dropped. Any remaining time is used to finish
    /// a rejoin, so that short-lived programs also restore the nodes' votes.
    pub async fn drain(&self, timeout: Duration) -> bool {
        let backend = &self.inner.backend;
        let mut drained = false;
        let draining = async {
            backend.drain().await;
            drained = true;
            backend.finish_rejoin().await;
        };
        let _ = tokio::time::timeout(timeout, draining).await;
        drained
    }
}
