//! What an operator or a server does about the nodes themselves: bootstrap, rejoin, readiness.

use super::admin::Admin;
use crate::backend::{JoinOptions, JoinStep, WriteCheck};
use crate::lease::Inspection;
use crate::lease::error::ConfigError;
use crate::lease::report::{NodeError, Report};
use crate::proto::NodeSet;
use crate::proto::rejoin::{JoinOutcome, Start};
use crate::proto::values::MAX_COUNTER;

/// An operator's settings for bootstrapping the nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct FirstStart {
    /// Tokens start above this number. Use 0 for a new cluster, and at least the largest token ever issued
    /// for one that replaces an older cluster.
    pub floor: u64,
    /// Declares that a restart loses no data: each node runs with `appendfsync always`, and has no replica
    /// that can be promoted. Nodes then keep their vote across a restart. If the declaration is false, a
    /// token can repeat.
    pub trust_restarts: bool,
}

/// The result of a rejoin or a bootstrap.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Joined {
    /// How it ended.
    pub outcome: JoinOutcome,
    /// Nodes that failed or refused their step, with the reason.
    pub report: Report,
    /// The servers that were replaced under their own address. Unlike other replaced ones, they can rejoin after a minute.
    pub superseded: Nodes,
}

/// A set of nodes, identified by their positions in the configured list, as in a [`JoinOutcome`].
pub type Nodes = NodeSet;

impl Admin<'_> {
    /// Bootstraps the nodes, also after a majority has lost its token counters. Clients bootstrap new
    /// nodes by themselves; call this to supply `first`, which only an operator can know.
    ///
    /// Where a quorum of nodes votes already, this is the same as [`join`](Self::join); use
    /// [`amend`](Self::amend) to apply `first` there.
    ///
    /// # Errors
    /// [`ConfigError::Floor`] if the floor leaves too few tokens, which end at 2^53 - 1.
    /// [`ConfigError::Unsupported`] if the back end is not Redlock.
    pub async fn init(self, first: FirstStart) -> Result<Joined, ConfigError> {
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
        self,
        first: FirstStart,
        lost: Nodes,
        step: impl FnMut(JoinStep),
    ) -> Result<Joined, ConfigError> {
        let FirstStart { floor, trust_restarts } = checked(first)?;
        if self.locks.quorum().is_blocked_by(lost.len()) {
            return Err(ConfigError::TooManyLost { lost: lost.len(), spare: self.locks.quorum().spare() });
        }
        let join_options =
            JoinOptions { floor: Some(floor), start: Start::Always, trust_restarts, without: lost };
        self.joined(Some(join_options), step).await
    }

    /// Applies `first` to the nodes that vote, without interrupting any lock. A floor is only ever
    /// raised, and restarts that are trusted stay so.
    ///
    /// Nodes that applied it report [`NodeAnswer::Ready`](super::report::NodeAnswer::Ready). Once a quorum
    /// has, every later acquisition gets a token above the floor.
    ///
    /// # Errors
    /// As [`init`](Self::init).
    pub async fn amend(self, first: FirstStart) -> Result<Report, ConfigError> {
        let FirstStart { floor, trust_restarts } = checked(first)?;
        self.locks.inner.backend.amend(floor, trust_restarts).await
    }

    /// Restores the vote of nodes that are new, restarted or lost their data. `step` is called
    /// before each step. Nodes that do not respond are listed in [`Joined::report`].
    ///
    /// Clients do this in the background, unless [`auto_join`](super::LockBuilder::auto_join) is off. It
    /// returns once the nodes grant locks, so it waits for any quarantine (see
    /// [`max_rejoin_wait`](super::LockBuilder::max_rejoin_wait)). Any number of calls may run at once, and
    /// cancelling one is safe.
    ///
    /// # Errors
    /// [`ConfigError::Unsupported`] if the back end is not Redlock. Others recover by themselves.
    pub async fn join(self, step: impl FnMut(JoinStep)) -> Result<Joined, ConfigError> {
        self.joined(None, step).await
    }

    async fn joined(
        self,
        join_options: Option<JoinOptions>,
        step: impl FnMut(JoinStep),
    ) -> Result<Joined, ConfigError> {
        let (outcome, report, superseded) = self.locks.inner.backend.join(join_options, step).await?;
        Ok(Joined { outcome, report, superseded })
    }

    /// Probes every node for a readiness check; see [`Report::is_ready`]. Unless
    /// [`auto_join`](super::LockBuilder::auto_join) is off, it first restores a missing quorum, as an
    /// acquisition would. It never converts the nodes of an older release.
    pub async fn readiness(self) -> Report<Result<Inspection, NodeError>> {
        self.locks.inner.backend.readiness(WriteCheck::Service).await
    }

    /// Like [`readiness`](Self::readiness), but this client's own user must be allowed to write.
    pub(crate) async fn own_readiness(self) -> Report<Result<Inspection, NodeError>> {
        self.locks.inner.backend.readiness(WriteCheck::User).await
    }

    /// Waits for a background rejoin, which takes longer on distant nodes, and for the conversion of an older
    /// release's leases, but not for a quarantine. Returns at once if there is neither. Cancel-safe.
    pub async fn finish_rejoin(self) {
        self.locks.inner.backend.finish_rejoin().await;
    }
}

fn checked(first: FirstStart) -> Result<FirstStart, ConfigError> {
    match first.floor {
        ..MAX_COUNTER => Ok(first),
        floor => Err(ConfigError::Floor { floor, max: MAX_COUNTER - 1 }),
    }
}
