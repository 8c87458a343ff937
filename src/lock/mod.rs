//! The public face of the lock, the same for every back end.
//!
//! `handle` is the client itself, `builder` collects the settings, `check` rejects arguments that cannot
//! work, `acquire` makes attempts until one succeeds, `turns` orders the waiters of one process,
//! `guard` is the handle of the holder, `run` runs work under a lock,
//! `overview` sums up what the nodes say of a lock, `recovery` bootstraps and rejoins nodes,
//! `portable` lets other processes continue a lease.
//! Some modules come from the ground floor, because back ends use them too: [`clock`] is the only
//! place that reads a clock, [`recorder`] records attempts for a later replay, [`report`] and
//! [`error`] say what each node answered.

mod acquire;
mod builder;
mod check;
mod diagnosis;
mod guard;
mod handle;
mod overview;
mod portable;
#[cfg(feature = "postgres")]
mod postgres;
mod recovery;
mod run;
mod turns;

use std::collections::BTreeSet;
use std::time::Duration;

use tracing::Instrument;

pub use acquire::LockRequest;
pub use builder::LockBuilder;
pub use check::MAX_RESOURCE_BYTES;
pub use guard::LockGuard;
pub use handle::DistributedLock;
pub use overview::{Broken, Listing, LockState, Overview};
pub use portable::PortableLease;
pub use recovery::{FirstStart, Joined, Nodes};
pub use run::RunError;

#[cfg(feature = "postgres")]
pub use crate::backend::postgres::{PostgresDeployment, PostgresReplication, PostgresTransaction};
pub use crate::backend::topology::{SentinelReport, regroup_urls};
pub use crate::backend::{ByteStream, ConnectFuture, Connector, JoinStep};
pub use crate::deprecated::lock::*;
pub use crate::lease::{
    Capabilities, Incarnation, Inspection, Label, Lease, ReleaseReport, Server, Topology, Waiter, clock,
    error, recorder, report,
};
pub use crate::proto::join::JoinOutcome;
pub use crate::proto::memory::BackendId;
pub use crate::proto::rejoin::Availability;
pub use crate::proto::replication::Wait;
pub use crate::proto::session::{LostReason, Mode, ReleaseOutcome};

use crate::proto::{Owner, Quorum};
use crate::spans;
use error::{AcquireError, ConfigError};
use report::{NodeAnswer, NodeError, Report};

impl DistributedLock {
    /// Starts to build a lock.
    pub fn builder() -> LockBuilder {
        LockBuilder::default()
    }

    /// Tries once, and does not wait for another holder. A vote that simultaneous callers split is
    /// retried briefly, so that one of them gets the lock.
    ///
    /// Cancel-safe: dropping the future leaves no key behind.
    ///
    /// # Errors
    /// [`AcquireError::Contended`] if somebody else holds the lock. [`AcquireError`] documents the
    /// others.
    pub async fn try_acquire(&self, resource: &str) -> Result<LockGuard, AcquireError> {
        self.lock(resource).try_acquire().await
    }

    /// Waits for the lock, without a limit.
    ///
    /// Waiters are served in order of arrival. Tasks that share this handle take one place in that order at
    /// a time, so they take turns with other processes. A release wakes the next waiter, which also polls
    /// in case that notice is lost.
    ///
    /// A lock is not re-entrant: who holds it and acquires it again waits for himself.
    ///
    /// Cancel-safe: dropping the future leaves no key behind.
    ///
    /// # Errors
    /// Returns at once what waiting cannot cure, see [`AcquireError::is_retryable`].
    pub async fn acquire(&self, resource: &str) -> Result<LockGuard, AcquireError> {
        self.lock(resource).acquire().await
    }

    /// Waits for the lock for at most `timeout`, otherwise like [`acquire`](Self::acquire).
    ///
    /// # Errors
    /// The error of the last attempt when the timeout is over; at once what waiting cannot cure.
    pub async fn acquire_timeout(
        &self,
        resource: &str,
        timeout: Duration,
    ) -> Result<LockGuard, AcquireError> {
        self.lock(resource).timeout(timeout).acquire().await
    }

    /// Prepares one acquisition with its own TTL, timeout, number of attempts or extension.
    pub fn lock(&self, resource: &str) -> LockRequest {
        LockRequest::new(self.clone(), resource)
    }

    /// Runs `work` under the lock, and waits for the lock without a limit.
    ///
    /// The lock is extended while the work runs, and released at its end. If the lock is lost, the
    /// work is stopped.
    ///
    /// `work` receives the [`Lease`]. It is stopped by dropping its future, at the latest at its
    /// next `.await`. What it has spawned, or what blocks, is not stopped: pass the lease's
    /// cancellation token to that work, and the fencing token to whatever it writes. A process that it
    /// started goes on, and so do the processes which that one started: the command `redfence run` ends
    /// them all.
    ///
    /// # Errors
    /// [`RunError::Acquire`] if the work was not begun, [`RunError::Lost`] if it was stopped.
    pub async fn run<T, F>(&self, resource: &str, work: impl FnOnce(Lease) -> F) -> Result<T, RunError>
    where
        F: Future<Output = T>,
    {
        self.lock(resource).run(work).await
    }

    /// Runs `work` under the lock, and waits for the lock for at most `timeout`; otherwise like
    /// [`run`](Self::run).
    ///
    /// # Errors
    /// [`RunError::Acquire`] if the work was not begun, [`RunError::Lost`] if it was stopped.
    pub async fn run_timeout<T, F>(
        &self,
        resource: &str,
        timeout: Duration,
        work: impl FnOnce(Lease) -> F,
    ) -> Result<T, RunError>
    where
        F: Future<Output = T>,
    {
        self.lock(resource).timeout(timeout).run(work).await
    }

    /// What the back end can do.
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

    /// How many nodes there are, and how many must agree. One of one for etcd and ZooKeeper, which
    /// vote within themselves.
    pub fn quorum(&self) -> Quorum {
        self.inner.backend.quorum()
    }

    /// The addresses of the nodes, without credentials. One address for the whole of etcd or
    /// ZooKeeper.
    pub fn addresses(&self) -> Vec<String> {
        self.inner.backend.addresses()
    }

    /// Asks every node what it knows of a lock. Changes nothing.
    ///
    /// # Errors
    /// If the resource name is not valid.
    pub async fn inspect(
        &self,
        resource: &str,
    ) -> Result<Report<Result<Inspection, NodeError>>, ConfigError> {
        let resource = self.checked(resource)?;
        Ok(self.inner.backend.inspect(&resource).await)
    }

    /// Lists the locks that are held, by resource. Changes nothing.
    ///
    /// On Redis it looks at all keys behind the prefix, in small steps, and finds the locks of
    /// redfence: give the nodes to locks alone, or the locks a [`prefix`](LockBuilder::prefix).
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
        let backend = &self.inner.backend;
        let (without_vote, told) = futures_util::future::join(backend.without_vote(), backend.list()).await;
        Listing::of(told, without_vote, self.quorum())
    }

    /// Frees a lock that somebody else holds, for the case that its holder is stuck.
    ///
    /// The old holder is not stopped. It learns of the loss at its next extension, and may write until
    /// then. [`Broken::token`] is larger than its token: show it to the store, and the store rejects the
    /// old holder from then on (`R9`). The next holder does that by itself, when it reads.
    ///
    /// `reason` stays at the Redis nodes for a week, where [`inspect`](Self::inspect) shows it.
    ///
    /// # Errors
    /// If the resource name is not valid.
    pub async fn break_lock(&self, resource: &str, reason: &str) -> Result<Broken, ConfigError> {
        let seen = self.inspect(resource).await?;
        let former = Overview::of(&seen, self.quorum());
        let mut owners: BTreeSet<_> =
            seen.iter().filter_map(|node| node.answer.as_ref().ok()?.holder.clone()).collect();
        // A value that redfence did not write is another client's lock only if a quorum has it.
        let held_by = former.holder.as_ref().filter(|_| former.state == LockState::Held);
        owners.retain(|owner| owner.parse::<Owner>().is_ok() || Some(owner) == held_by);
        if owners.is_empty() {
            return Ok(Broken { former, token: None, next: None });
        }
        let owners: Vec<_> = owners.into_iter().collect();
        let holder = former.label.as_ref().map(|label| label.text.as_str());
        tracing::warn!(resource, reason, holder, "breaking the lock");
        let remaining = seen.iter().filter_map(|node| node.answer.as_ref().ok()?.remaining).max();
        let start = self.inner.backend.clock().now();
        if let Err(report) =
            self.inner.backend.evict(resource, &owners, remaining.unwrap_or_default(), reason).await
        {
            let (resource, quorum) = (resource.to_owned(), self.quorum());
            let (needed, nodes, waited) =
                (quorum.needed(), quorum.nodes(), self.inner.backend.clock().now().since(start));
            let refuses = |answer: &NodeAnswer| matches!(answer, NodeAnswer::Failed(e) if e.is_permanent());
            let error = match quorum.is_blocked_by(report.count(refuses)) {
                true => AcquireError::Unusable { resource, needed, nodes, report },
                false => AcquireError::NoQuorum { resource, needed, nodes, waited, attempts: 1, report },
            };
            return Ok(Broken { former, token: None, next: Some(error) });
        }
        // Every grant raises the number, and so this token is above the old one.
        match self.try_acquire(resource).await {
            Ok(guard) => {
                let token = guard.token();
                guard.release().await;
                Ok(Broken { former, token, next: None })
            }
            Err(error) => Ok(Broken { former, token: None, next: Some(error) }),
        }
    }

    /// Releases a lock by its owner value: for scripts, and after a crash. Prefer
    /// [`LockGuard::release`].
    ///
    /// # Errors
    /// If the resource name is not valid.
    pub async fn release_owner(&self, resource: &str, owner: Owner) -> Result<Report, ConfigError> {
        let resource = self.checked(resource)?;
        let released = self.inner.backend.release_owner(&resource, owner);
        Ok(released.instrument(spans::release(&resource, owner)).await)
    }

    /// Extends a lock by its owner value: for scripts. Prefer [`LockGuard::extend`].
    ///
    /// The lock lives on only if a quorum of nodes answers [`report::NodeAnswer::Extended`].
    ///
    /// # Errors
    /// If the resource name is not valid, or the TTL leaves no validity. On PostgreSQL and etcd, if
    /// the TTL is longer than the one that was granted. On ZooKeeper always, since only the holder's
    /// own session can be renewed.
    pub async fn extend_owner(
        &self,
        resource: &str,
        owner: Owner,
        ttl: Duration,
    ) -> Result<Report, ConfigError> {
        let resource = self.checked(resource)?;
        let ttl = check::checked_ttl(ttl, self.inner.backend.drift())?;
        let extended = self.inner.backend.extend_owner(&resource, owner, ttl);
        extended.instrument(spans::extend(&resource, owner)).await
    }

    /// Waits until everything in the background is done: releases, late answers. Returns whether it
    /// is done within `timeout`.
    ///
    /// False means that a node which may hold a key has not confirmed its release: it is away, or so
    /// slow that the request to lock may still reach it. Such a key ends with its TTL.
    ///
    /// Call it at the end of a program, after the last guard is gone. The remaining time is used to
    /// finish a rejoin that is due, so that short-lived programs also bring nodes back.
    pub async fn drain(&self, timeout: Duration) -> bool {
        let (backend, mut drained) = (&self.inner.backend, false);
        let draining = async {
            backend.drain().await;
            drained = true;
            self.finish_rejoin().await;
        };
        let _ = tokio::time::timeout(timeout, draining).await;
        drained
    }
}
