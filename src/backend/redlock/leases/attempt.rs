//! One attempt on Redis nodes: runs its sessions, and converts a failure to the caller's error.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::client::Redlock;
use super::lease_session::{AttemptFailure, LeaseSession};
use crate::backend::AcquireOptions;
use crate::backend::redlock::wire::Precedence;
use crate::lease::LeaseHandle;
use crate::lease::clock::until;
use crate::lease::error::AcquireError;
use crate::lease::report::{NodeAnswer, NodeError};
use crate::proto::redlock::attempt::{Failure, Next, Retries};
use crate::proto::redlock::{AcquireFailure, Config};
use crate::proto::rejoin::{Goal, Signs};
use crate::proto::{Diagnosis, Owner, Refusals};

impl Redlock {
    /// Makes one attempt, as the caller sees it. [`Retries`] repeats it after a failure that says nothing about the
    /// lock. `on_owner` receives each owner value that is used.
    pub(crate) async fn attempt(
        &self,
        options: &AcquireOptions,
        precedence: &Precedence,
        mut on_owner: impl FnMut(Owner),
    ) -> Result<LeaseHandle, AcquireError> {
        if self.cluster.needs_connections() {
            tokio::select! {
                biased;
                () = self.cluster.connect() => {}
                () = until(&*self.cluster.clock, options.deadline) => {
                    return Err(self.error(options, self.given_up()));
                }
            }
        }
        let mut first = self.cluster.clock.now();
        let mut retries = Retries::new(self.releases.is_pending(&options.lock_name));
        loop {
            let began = self.cluster.clock.now();
            let mut owner = options.owner(&*self.cluster.entropy);
            if owner.mark().is_some() {
                owner = owner.marked(self.cluster.settings.mode);
            }
            on_owner(owner);
            let failed = match self.run_session(options, precedence, owner).await? {
                Ok(handle) => return Ok(handle),
                Err(failed) => failed,
            };
            let AttemptFailure { reason, rejoin_signs, lost_a_reply, ref report, .. } = failed;
            let failure = Failure {
                reason,
                signs: rejoin_signs,
                lost_a_reply,
                non_voting: report.count(|answer| *answer == NodeAnswer::Empty),
                unreachable: report
                    .count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::Unreachable(_)))),
                is_listed: matches!(precedence, Precedence::Listed(_)),
                is_connecting: self.cluster.is_setting_up(),
            };
            match retries.after(self.cluster.quorum, failure) {
                Next::Repeat => {
                    self.releases.wait_until_answered(&options.lock_name).await;
                    continue;
                }
                Next::AwaitConnections => tokio::select! {
                    biased;
                    () = self.cluster.connect_all(self.cluster.quorum.all()) => {
                        first = self.cluster.clock.now();
                        continue;
                    }
                    () = until(&*self.cluster.clock, options.deadline) => {}
                },
                Next::AwaitRejoin => {
                    if self.joins.wait_for_voters(Goal::Grant, first, began, options.deadline).await {
                        continue;
                    }
                }
                Next::StartRejoin => {
                    self.joins.start();
                }
                Next::Report => {}
            }
            return Err(self.error(options, failed));
        }
    }

    async fn run_session(
        &self,
        options: &AcquireOptions,
        precedence: &Precedence,
        owner: Owner,
    ) -> Result<Result<LeaseHandle, AttemptFailure>, AcquireError> {
        let AcquireOptions { extend, ttl, .. } = options;
        // A release is retried about once a second for the whole TTL, so that a node which becomes
        // reachable again receives it soon.
        let release_rounds = u8::try_from(ttl.as_millis() / 1_000 + 8).unwrap_or(u8::MAX);
        let config = Config {
            ttl: options.initial_ttl.unwrap_or(*ttl),
            extend: *extend,
            extend_slack: extend.map_or(Duration::ZERO, |auto| auto.interval / 16),
            ..self.config(*ttl, release_rounds)
        };
        let (result_sender, mut result_receiver) = oneshot::channel();
        let session = LeaseSession::new(self, options, precedence, config, owner, result_sender);
        let handle = self.drivers.start(session, &self.cluster);
        tokio::select! {
            biased;
            received = &mut result_receiver => {
                let result = received.map_err(|_| AcquireError::Shutdown)?;
                return Ok(result.map(|lease| LeaseHandle {
                    lease,
                    commands: Box::new(handle),
                    releases: Some(Arc::clone(&self.releases)),
                }));
            }
            () = until(&*self.cluster.clock, options.deadline) => drop(handle),
        }
        // Dropping the handle has cancelled the session, which reports the nodes' replies at once.
        let failure = match result_receiver.await.map_err(|_| AcquireError::Shutdown)? {
            Err(failure) => failure,
            // The session has just acquired the lock, and now releases it.
            Ok(_) => self.given_up(),
        };
        Ok(Err(failure))
    }

    fn given_up(&self) -> AttemptFailure {
        AttemptFailure {
            reason: AcquireFailure::GivenUp,
            elapsed: Duration::ZERO,
            report: self.cluster.silent_report(),
            rejoin_signs: Signs::default(),
            lost_a_reply: false,
        }
    }

    fn error(&self, options: &AcquireOptions, failed: AttemptFailure) -> AcquireError {
        let AttemptFailure { reason, elapsed, report, .. } = failed;
        let lock_name = options.lock_name.clone();
        let report = self.cluster.explain(self.joins.explain(report));
        let quorum = self.cluster.quorum;
        let needed = quorum.needed();
        let nodes = quorum.nodes();
        let count = |test: fn(&NodeError) -> bool| {
            report.count(|answer| matches!(answer, NodeAnswer::Failed(error) if test(error)))
        };
        let refusals = Refusals {
            not_a_lock: count(|error| matches!(error, NodeError::NotALock(_))),
            permanent: count(NodeError::is_permanent),
        };
        let waited = elapsed;
        let attempts = 1;
        match reason.diagnose(quorum, refusals) {
            Diagnosis::NotALock => AcquireError::NotALock { resource: lock_name, report },
            Diagnosis::Contended => AcquireError::Contended { resource: lock_name, waited, attempts, report },
            Diagnosis::Unusable => AcquireError::Unusable { resource: lock_name, needed, nodes, report },
            // `GivenUp` means that the deadline passed before enough nodes had replied.
            Diagnosis::NoQuorum | Diagnosis::GivenUp => {
                AcquireError::NoQuorum { resource: lock_name, needed, nodes, waited, attempts, report }
            }
            Diagnosis::ValidityExhausted => {
                let ttl = options.initial_ttl.unwrap_or(options.ttl);
                let drift = self.cluster.settings.drift.margin(ttl);
                let ttl = ttl.as_duration();
                AcquireError::ValidityExhausted { resource: lock_name, ttl, elapsed, drift, report }
            }
        }
    }
}
