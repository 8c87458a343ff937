//! Attempts: when one may be sent, what it begins from, and what its failure means.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::driver::{Attempt, Failed, Running, Won};
use crate::backend::Wanted;
use crate::backend::redlock::nodes::cluster::Cluster;
use crate::backend::redlock::recovery::joins::{Goal, Joins};
use crate::backend::redlock::waiting::contention::Contention;
use crate::backend::redlock::waiting::waitlist::Precedence;
use crate::backend::redlock::wire::layout::Keys;
use crate::lease::clock::until;
use crate::lease::error::AcquireError;
use crate::lease::report::{NodeAnswer, NodeError};
use crate::lease::{Capabilities, LeaseHandle, Releases};
use crate::proto::retry::Backoff;
use crate::proto::session::Config;
use crate::proto::{Diagnosis, Owner, Refusals};

/// The lock on a quorum of Redis nodes.
#[derive(Debug)]
pub(crate) struct Redlock {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) joins: Arc<Joins>,
    pub(crate) contention: Contention,
    releases: Arc<Releases>,
}

impl Drop for Redlock {
    fn drop(&mut self) {
        self.joins.stop();
    }
}

impl Redlock {
    pub(crate) fn of(cluster: Cluster) -> Self {
        let cluster = Arc::new(cluster);
        Self {
            joins: Joins::new(Arc::clone(&cluster)),
            cluster,
            contention: Contention::default(),
            releases: Arc::default(),
        }
    }

    pub(crate) fn capabilities(&self) -> Capabilities {
        let min_ttl = self.cluster.settings.drift.min_ttl();
        Capabilities { fair: true, native_token: false, fixed_ttl: false, extend_by_owner: true, min_ttl }
    }

    /// Tries once; again if nodes had to join first, and could do so at once.
    pub(crate) async fn attempt(&self, wanted: &Wanted) -> Result<LeaseHandle, AcquireError> {
        self.attempt_noting(wanted, |_| {}).await
    }

    /// The same; `note` receives each owner value that is used.
    pub(crate) async fn attempt_noting(
        &self,
        wanted: &Wanted,
        mut note: impl FnMut(Owner),
    ) -> Result<LeaseHandle, AcquireError> {
        self.releases.have_left(&wanted.resource).await;
        let first = self.cluster.clock().now();
        loop {
            let (began, owner) = (self.cluster.clock().now(), wanted.owner(self.cluster.entropy()));
            let owner = owner.mark().map_or(owner, |_| owner.marked(self.cluster.settings.mode));
            note(owner);
            let failed = match self.vote(wanted, owner).await? {
                Ok(hold) => return Ok(hold),
                Err(failed) => failed,
            };
            let empty = failed.report.count(|answer| *answer == NodeAnswer::Empty) > 0;
            let in_vain = failed.signs.forbid_a_win(self.cluster.settings.quorum);
            let concerned = in_vain || (empty && self.is_outvoted(&failed));
            // A waiter's turn would expire while it waits for the join here.
            let queued = matches!(wanted.precedence, Precedence::Listed(_));
            if concerned && queued {
                self.joins.call();
            }
            if !concerned || queued || !self.joins.settled(Goal::Grant, first, began, wanted.deadline).await {
                return Err(self.error(wanted, self.joins.explain(failed)));
            }
        }
    }

    /// Whether nodes without a vote and unreachable ones together leave no quorum.
    fn is_outvoted(&self, failed: &Failed) -> bool {
        let out = |answer: &NodeAnswer| {
            matches!(answer, NodeAnswer::Empty | NodeAnswer::Failed(NodeError::Unreachable(_)))
        };
        self.cluster.settings.quorum.is_blocked_by(failed.report.count(out))
    }

    /// Spawns the driver. This is not `async`, so that the driver is compiled once, in this crate.
    fn launch(&self, wanted: &Wanted, owner: Owner, keys: &Arc<Keys>) -> Running {
        let attempt = Attempt {
            config: self.config(wanted),
            resource: wanted.resource.clone(),
            owner,
            process: self.cluster.common.notifications.process(owner),
            hint: self.cluster.common.numbers.hint(keys.slot),
            keys: Arc::clone(keys),
            nodes: Arc::clone(&self.cluster.nodes),
            clock: Arc::clone(&self.cluster.clock),
            joins: Arc::clone(&self.joins),
            recorder: self.cluster.settings.recorder.clone(),
            label: wanted.label.clone(),
            precedence: wanted.precedence.clone(),
        };
        let (task, running) = attempt.start();
        self.cluster.tasks.spawn(task);
        running
    }

    async fn vote(&self, wanted: &Wanted, owner: Owner) -> Result<Result<LeaseHandle, Failed>, AcquireError> {
        let keys = Arc::new(self.cluster.keys(&wanted.resource));
        let Running { commands, mut verdict } = self.launch(wanted, owner, &keys);
        let mut commands = Some(commands);
        let in_time = tokio::select! {
            biased;
            verdict = &mut verdict => Some(verdict),
            () = until(self.cluster.clock(), wanted.deadline) => None,
        };
        let verdict = match in_time {
            Some(verdict) => verdict,
            None => {
                // Closing the channel gives the attempt up. What the nodes have said is told at once.
                commands = None;
                verdict.await
            }
        };
        let releases = Some(Arc::clone(&self.releases));
        let won = match (verdict.map_err(|_| AcquireError::Shutdown)?, commands) {
            (Ok((lease, best)), Some(commands)) => {
                Ok(Won { hold: LeaseHandle { lease, commands, releases }, best })
            }
            // Won at the very moment of giving up: it is being released.
            (Ok((_, best)), None) => Err(self.cluster.given_up(best)),
            (Err(failed), _) => Err(failed),
        };
        let numbers = &self.cluster.common.numbers;
        match &won {
            Ok(won) => {
                numbers.learn(keys.slot, won.best);
                self.cluster.common.highest.fetch_max(won.best, Ordering::Relaxed);
            }
            Err(failed) => numbers.learn_from_rival(keys.slot, failed.best),
        }
        Ok(won.map(|won| won.hold))
    }

    fn config(&self, wanted: &Wanted) -> Config {
        // Often enough for the whole life of a key, once a second: a node that is heard again has its
        // release soon.
        let release_rounds = u8::try_from(wanted.ttl.as_millis() / 1_000 + 8).unwrap_or(u8::MAX);
        Config {
            quorum: self.cluster.settings.quorum,
            mode: self.cluster.settings.mode,
            ttl: wanted.ttl,
            drift: self.cluster.settings.drift,
            node_timeout: self.cluster.settings.node_timeout,
            extend: wanted.extend,
            extend_slack: wanted.extend.map_or(Duration::ZERO, |auto| auto.interval / 16),
            release_backoff: Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(1) },
            release_rounds,
            mutants: self.cluster.settings.mutants,
        }
    }

    fn error(&self, wanted: &Wanted, failed: Failed) -> AcquireError {
        let Failed { reason, elapsed, report, .. } = failed;
        let resource = wanted.resource.clone();
        let quorum = self.cluster.settings.quorum;
        let (needed, nodes) = (quorum.needed(), quorum.nodes());
        let count = |test: fn(&NodeError) -> bool| {
            report.count(|answer| matches!(answer, NodeAnswer::Failed(error) if test(error)))
        };
        let refusals = Refusals {
            not_a_lock: count(|error| matches!(error, NodeError::NotALock(_))),
            permanent: count(NodeError::is_permanent),
        };
        let (waited, attempts) = (elapsed, 1);
        match reason.diagnose(quorum, refusals) {
            Diagnosis::NotALock => AcquireError::NotALock { resource, report },
            Diagnosis::Contended => AcquireError::Contended { resource, waited, attempts, report },
            Diagnosis::Unusable => AcquireError::Unusable { resource, needed, nodes, report },
            // Given up: the caller's time was over before enough nodes had answered.
            Diagnosis::NoQuorum | Diagnosis::GivenUp => {
                AcquireError::NoQuorum { resource, needed, nodes, waited, attempts, report }
            }
            Diagnosis::ValidityExhausted => {
                let drift = self.cluster.settings.drift.margin(wanted.ttl);
                let ttl = wanted.ttl.as_duration();
                AcquireError::ValidityExhausted { resource, ttl, elapsed, drift, report }
            }
        }
    }
}
