//! What an operator or a server does about the nodes themselves: bootstrap, rejoin, readiness.

use super::error::ConfigError;
use super::report::{NodeError, Report};
use super::{DistributedLock, FirstStart, Inspection, JoinStep, Joined, Nodes};
use crate::backend::redlock::Wish;
use crate::proto::join::Start;
use crate::proto::message::MAX_NUMBER;

/// A valid resource name, for probes that are about the nodes.
const PROBE: &str = "readiness";

impl DistributedLock {
    /// Bootstraps the nodes, also after a majority has lost its token counters. Clients bootstrap new
    /// nodes by themselves; an operator adds what they cannot know.
    ///
    /// Where a quorum of nodes votes already, this is the same as [`join`](Self::join); use
    /// [`amend`](Self::amend) to apply `first` there.
    ///
    /// # Errors
    /// [`ConfigError::Floor`] if the floor leaves no numbers: tokens end at 2^53 - 1.
    /// [`ConfigError::Unsupported`] if the back end is not Redlock.
    pub async fn init(&self, first: FirstStart) -> Result<Joined, ConfigError> {
        self.init_without(first, Nodes::EMPTY, |_| {}).await
    }

    /// Like [`init`](Self::init), but does not need the `lost` nodes to respond. `step` is called
    /// before each step.
    ///
    /// The caller vouches that these servers are stopped, and not merely unreachable from here. They
    /// count as having lost their data, and rejoin like any other node if they are started again.
    ///
    /// # Errors
    /// As [`init`](Self::init), and [`ConfigError::TooManyLost`] if the rest is not a quorum.
    pub async fn init_without(
        &self,
        first: FirstStart,
        lost: Nodes,
        step: impl FnMut(JoinStep),
    ) -> Result<Joined, ConfigError> {
        let FirstStart { floor, trust_restarts } = checked(first)?;
        if self.quorum().is_blocked_by(lost.len()) {
            return Err(ConfigError::TooManyLost { lost: lost.len(), spare: self.quorum().spare() });
        }
        let wish = Wish { floor: Some(floor), start: Start::Always, trust_restarts, without: lost };
        self.joined(Some(wish), step).await
    }

    /// Applies `first` to the nodes that vote, without interrupting any lock. A floor is only ever
    /// raised, and restarts that are trusted stay so.
    ///
    /// Nodes that applied it report [`NodeAnswer::Ready`](super::report::NodeAnswer::Ready). Once a quorum
    /// has, every later acquisition gets a token above the floor.
    ///
    /// # Errors
    /// As [`init`](Self::init).
    pub async fn amend(&self, first: FirstStart) -> Result<Report, ConfigError> {
        let FirstStart { floor, trust_restarts } = checked(first)?;
        Ok(self.inner.backend.redlock("a token floor")?.cluster.amend(floor, trust_restarts).await)
    }

    /// Restores the vote of nodes that are new, restarted or lost their data (`R10`). `step` is called
    /// before each step. Nodes that do not respond are listed in [`Joined::report`].
    ///
    /// Clients do this in the background, unless [`auto_join`](super::LockBuilder::auto_join) is off. It
    /// returns once the nodes grant locks, so it waits for any quarantine (see
    /// [`max_rejoin_wait`](super::LockBuilder::max_rejoin_wait)). Any number of calls may run at once, and
    /// cancelling one is safe.
    ///
    /// # Errors
    /// [`ConfigError::Unsupported`] if the back end is not Redlock: others bring their own members
    /// back.
    pub async fn join(&self, step: impl FnMut(JoinStep)) -> Result<Joined, ConfigError> {
        self.joined(None, step).await
    }

    async fn joined(&self, wish: Option<Wish>, step: impl FnMut(JoinStep)) -> Result<Joined, ConfigError> {
        let redlock = self.inner.backend.redlock("initializing or rejoining nodes")?;
        let (outcome, report) = redlock.joins.by_hand(wish, step).await;
        Ok(Joined { outcome, report })
    }

    /// Probes the Redis nodes twice a second, so that they rejoin even while no lock is requested.
    /// Spawn it in a program that can be idle for long; it runs until it is dropped. On other back
    /// ends it returns at once.
    pub async fn monitor(&self) {
        if let Ok(redlock) = self.inner.backend.redlock("monitoring") {
            redlock.joins.monitor().await;
        }
    }

    /// Probes every node for a readiness check; see [`Report::is_ready`]. Unless
    /// [`auto_join`](super::LockBuilder::auto_join) is off, it first restores a missing quorum, as an
    /// acquisition would. It never converts the nodes of an older release.
    pub async fn readiness(&self) -> Report<Result<Inspection, NodeError>> {
        let backend = &self.inner.backend;
        let Ok(redlock) = backend.redlock("a join of nodes") else { return backend.inspect(PROBE).await };
        let seen = redlock.cluster.examine(PROBE, true).await;
        let is_current = seen.count(|node| node.as_ref().is_ok_and(|node| node.older_format)) == 0;
        match is_current && redlock.joins.recover_if_due(seen.availability()).await {
            true => redlock.cluster.examine(PROBE, true).await,
            false => seen,
        }
    }

    /// Waits for a background rejoin, which takes longer on distant nodes, and for the conversion of an older
    /// release's leases, but not for a quarantine. Returns at once if there is neither. Cancel-safe.
    pub async fn finish_rejoin(&self) {
        if let Ok(redlock) = self.inner.backend.redlock("a join of nodes") {
            redlock.joins.drain().await;
            redlock.cluster.finish_conversion().await;
        }
    }
}

fn checked(first: FirstStart) -> Result<FirstStart, ConfigError> {
    match first.floor {
        ..MAX_NUMBER => Ok(first),
        floor => Err(ConfigError::Floor { floor, max: MAX_NUMBER - 1 }),
    }
}
