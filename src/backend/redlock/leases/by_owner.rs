//! Extending, checking and ending a lease that is known only by its owner value.
//!
//! Each call runs one short [`Session`], returns its outcome, and lets it finish in the background.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::StreamExt;

use super::client::Redlock;
use super::owner_session::{AwaitedReplies, OwnerCallResult, read_holder, stored_owner};
use crate::backend::redlock::nodes::listing;
use crate::backend::redlock::wire::ReleaseNotice;
use crate::backend::redlock::wire::reply::text;
use crate::lease::report::{NodeAnswer, NodeError, Report};
use crate::lease::{Label, ReleaseReport};
use crate::proto::connection::patience::reply_limit;
use crate::proto::redlock::{Config, ExtendFailure, Output, ReleaseOutcome, Session};
use crate::proto::rejoin::Goal;
use crate::proto::values::Ending;
use crate::proto::{Event, NodeSet, Owner, Timestamp, Ttl};

/// The result of an extension or a check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LeaseStatus {
    /// The lease is valid until this time. After a slow round, the time may already have passed.
    Held(Timestamp),
    Lost,
    /// Too few nodes have answered. Earlier validity still holds.
    Unknown,
}

/// [`Session::renew`] or [`Session::check`].
type Begin = fn(&Config, Owner, Timestamp, &mut Vec<Output>) -> Session;

impl Redlock {
    /// Extends the owner's keys, and sets them again where a minority lacks them.
    pub(crate) async fn renew(
        &self,
        lock_name: &str,
        owner: Owner,
        ttl: Ttl,
        label: Option<Label>,
        wait_for: AwaitedReplies,
    ) -> (LeaseStatus, Report) {
        let (status, report) = self.round(Session::renew, lock_name, owner, ttl, wait_for).await;
        if let LeaseStatus::Held(_) = status {
            let cluster = Arc::clone(&self.cluster);
            let owner = stored_owner(&self.cluster, owner);
            self.cluster
                .tasks
                .spawn(async move { cluster.write_label(owner, label.as_ref(), ttl.as_duration()).await });
        }
        (status, report)
    }

    /// Asks for how long a lease that was granted with `ttl` is valid.
    pub(crate) async fn check(
        &self,
        lock_name: &str,
        owner: Owner,
        ttl: Ttl,
        wait_for: AwaitedReplies,
    ) -> (LeaseStatus, Report) {
        self.round(Session::check, lock_name, owner, ttl, wait_for).await
    }

    /// Like [`check`](Self::check), for the first owner that `recognize` returns for a node's value.
    pub(crate) async fn find(
        &self,
        lock_name: &str,
        ttl: Ttl,
        mut recognize: impl FnMut(Owner) -> Option<Owner>,
    ) -> (LeaseStatus, Report) {
        let mut found = self.search(self.cluster.quorum.all(), lock_name, &mut recognize, Some(ttl)).await;
        // A missing key is evidence only at a voting node (`R27`), so find the voters and read them again.
        if found.as_ref().is_err_and(|report| self.is_refuted(report)) {
            let voters = match self.voters(lock_name, ttl).await {
                Ok(voters) => voters,
                Err(report) => return (LeaseStatus::Unknown, report),
            };
            found = self.search(voters, lock_name, recognize, Some(ttl)).await;
        }
        match found {
            Ok(owner) => self.check(lock_name, owner, ttl, AwaitedReplies::Quorum).await,
            Err(report) if self.is_refuted(&report) => (LeaseStatus::Lost, report),
            Err(report) => (LeaseStatus::Unknown, report),
        }
    }

    /// Finds enough voting nodes to prove that a lease is not held (`R27`). It does so by checking an owner
    /// value that no lease uses.
    async fn voters(&self, lock_name: &str, ttl: Ttl) -> Result<NodeSet, Report> {
        match self.check(lock_name, Owner::from_bits(0), ttl, AwaitedReplies::Quorum).await {
            (LeaseStatus::Lost, report) => Ok(report.nodes_with(&NodeAnswer::NotMine)),
            (_, report) => Err(report),
        }
    }

    /// Reads the lock key on these nodes, and returns the first owner value that `recognize` accepts. With the
    /// `ttl` of a lease, it waits as an extension does, and only until the result is known.
    async fn search(
        &self,
        nodes: NodeSet,
        lock_name: &str,
        mut recognize: impl FnMut(Owner) -> Option<Owner>,
        ttl: Option<Ttl>,
    ) -> Result<Owner, Report> {
        let keys = Arc::new(self.cluster.keys(lock_name));
        let mut report = self.cluster.silent_report();
        let timeout = match ttl {
            Some(ttl) => self.config(ttl, 0).extension_timeout(ttl),
            None => self.cluster.settings.node_timeout,
        };
        let read = |node| read_holder(node, Arc::clone(&keys), ttl.map(reply_limit));
        let mut answers = self.cluster.request_each_within(nodes, timeout, read);
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Ok(holder) => match holder.and_then(|(stored, _)| recognize(stored)) {
                    Some(owner) => return Ok(owner),
                    None => report.set(node, NodeAnswer::NotMine),
                },
                Err(error) => report.set(node, NodeAnswer::Failed(error)),
            }
            if ttl.is_some() && self.is_refuted(&report) {
                break;
            }
        }
        Err(report)
    }

    /// Whether so many nodes lack the owner's key that it cannot have a quorum.
    fn is_refuted(&self, report: &Report) -> bool {
        self.cluster.quorum.is_blocked_by(report.count(|answer| *answer == NodeAnswer::NotMine))
    }

    /// Releases a portable lease. `token` is passed on to waiters as a hint.
    pub(crate) async fn release(&self, lock_name: &str, owner: Owner, ttl: Ttl, token: u64) -> ReleaseReport {
        let notice = ReleaseNotice { max_counter: token };
        let (released, _) =
            self.end(lock_name, owner, Ending::Released, Some(ttl), notice, AwaitedReplies::Quorum).await;
        released
    }

    /// Releases the owner's lease, but only if some node may have it under this lock name. A tombstone
    /// refuses its owner on every lock, so a call with the wrong name must not leave one.
    pub(crate) async fn release_owner(&self, lock_name: &str, owner: Owner) -> Report {
        let recognize = |found: Owner| {
            // A conflict value stands for several owners, and this may be one of them.
            let may_be_own = found.converted() == owner.converted() || found == Owner::CONFLICT;
            may_be_own.then_some(found)
        };
        let all = self.cluster.quorum.all();
        let mut found = self.search(all, lock_name, recognize, None).await;
        // Make sure that enough nodes vote before reporting the lease as absent, because a node that has not
        // answered may have the only key of a valid lease.
        if let Err(report) = &found
            && self.is_refuted(report)
            && report.nodes_with(&NodeAnswer::NotMine) != all
        {
            if let Err(report) = self.voters(lock_name, Ttl::MIN).await {
                return report;
            }
            // Read the keys again, because a rejoin may have copied the lease meanwhile.
            found = self.search(all, lock_name, recognize, None).await;
        }
        match found {
            Ok(found) => {
                // A lease of 0.3.0 has an original and a converted owner value. Use the original, which is
                // the smaller, because some nodes may not have converted their key yet.
                let owner = if found == Owner::CONFLICT { owner } else { owner.min(found) };
                let notice = ReleaseNotice::default();
                let (released, _) =
                    self.end(lock_name, owner, Ending::Released, None, notice, AwaitedReplies::All).await;
                released.report
            }
            Err(report) => report,
        }
    }

    /// Breaks the leases with these owner values, and records the reason. Fails if one of them may still be
    /// extended.
    pub(crate) async fn evict(
        &self,
        lock_name: &str,
        values: &[String],
        remaining: Duration,
        reason: &Label,
    ) -> Result<(), Report> {
        let keys = self.cluster.keys(lock_name);
        let nodes = &self.cluster.nodes;
        let ttl = u64::try_from(remaining.as_millis()).ok().and_then(Ttl::from_millis);
        let mut result = Ok(());
        for value in values {
            let Ok(owner) = value.parse() else {
                // A session needs an owner value, so any other value is removed directly.
                join_all(nodes.iter().map(|node| listing::evict(node, &keys, value))).await;
                continue;
            };
            let notice = ReleaseNotice::default();
            let (ReleaseReport { report, .. }, is_final) =
                self.end(lock_name, owner, Ending::Broken, ttl, notice, AwaitedReplies::All).await;
            for line in report.iter().filter(|line| matches!(line.answer, NodeAnswer::Failed(_))) {
                tracing::warn!(node = %line.address, error = %line.answer, "the lock was not broken here");
            }
            if !is_final {
                result = Err(report);
            }
        }
        self.cluster.note_break(&keys, reason).await;
        result
    }

    /// Whether any node that lacks the owner's key, according to `report`, has a tombstone from its release.
    pub(crate) async fn was_released(&self, owner: Owner, report: &Report) -> bool {
        let missing = report.nodes_with(&NodeAnswer::NotMine);
        let tombstones = [owner, owner.converted()].map(|owner| self.cluster.layout.tombstone(owner));
        let answers: Vec<_> = self.cluster.get(missing, tombstones).collect().await;
        let mut endings = answers.into_iter().filter_map(|(_, answer)| answer.ok()).flatten();
        endings.any(|ending| text(&ending) == Some(Ending::Released.as_str()))
    }

    /// One extension or check, which is repeated if the nodes must join first.
    async fn round(
        &self,
        begin: Begin,
        lock_name: &str,
        owner: Owner,
        ttl: Ttl,
        wait_for: AwaitedReplies,
    ) -> (LeaseStatus, Report) {
        let first = self.cluster.clock.now();
        let mut began = first;
        let lost =
            |report, answer| (LeaseStatus::Lost, self.without_quorum(report, answer, NodeAnswer::NotMine));
        loop {
            let call = self.call(lock_name, owner, ttl, ReleaseNotice::default(), wait_for, begin);
            let OwnerCallResult { outcome, report, rejoin_signs, .. } = call.await;
            match outcome {
                Some(Event::Extended { valid_until, .. }) => return (LeaseStatus::Held(valid_until), report),
                // No node was asked.
                _ if owner == Owner::CONFLICT => return lost(report, &NodeAnswer::Silent),
                Some(Event::NotExtended { reason: ExtendFailure::Lost, .. }) => {
                    return lost(report, &NodeAnswer::Extended);
                }
                _ => {}
            }
            let has_voters = rejoin_signs.need_a_join()
                && self.joins.wait_for_voters(Goal::Extend, first, began, None).await;
            if !has_voters {
                let report = self.without_quorum(report, &NodeAnswer::Extended, epoch_mismatch());
                return (LeaseStatus::Unknown, report);
            }
            began = self.cluster.clock.now();
        }
    }

    /// Releases or breaks a lease. Returns the outcome, and whether the lease's end is
    /// [final](Session::is_final).
    async fn end(
        &self,
        lock_name: &str,
        owner: Owner,
        ending: Ending,
        ttl: Option<Ttl>,
        notice: ReleaseNotice,
        wait_for: AwaitedReplies,
    ) -> (ReleaseReport, bool) {
        let begin = move |config: &Config, owner, now, out: &mut Vec<Output>| {
            Session::end(config, owner, ending, now, out)
        };
        // Until this is dropped, an extension that meets a tombstone starts no release of its own (`R31`).
        let _open = self.open_releases.open(stored_owner(&self.cluster, owner));
        let call = self.call(lock_name, owner, ttl.unwrap_or(Ttl::MIN), notice, wait_for, begin);
        let OwnerCallResult { outcome, report, is_final, .. } = call.await;
        let outcome = match outcome {
            Some(Event::Released(outcome)) => outcome,
            _ => ReleaseOutcome::Unknown,
        };
        let mut report = match outcome {
            ReleaseOutcome::Released => report,
            _ => self.without_quorum(report, &NodeAnswer::Released, epoch_mismatch()),
        };
        // The report must not look like a loss that the session has not found.
        if outcome == ReleaseOutcome::Unknown && self.is_refuted(&report) {
            let lost =
                NodeError::NoAnswer("the key is gone, but the reply to an earlier release was lost".into());
            for node in report.nodes_with(&NodeAnswer::NotMine).iter() {
                report.set(node, NodeAnswer::Failed(lost.clone()));
            }
        }
        (ReleaseReport { outcome, report }, is_final)
    }

    /// Replaces the answers `done` with `instead` if they form a quorum. Callers count the answers in a
    /// report, so the report of a failed round must not look like a success.
    fn without_quorum(&self, mut report: Report, done: &NodeAnswer, instead: NodeAnswer) -> Report {
        let nodes = report.nodes_with(done);
        if self.cluster.quorum.is_reached_by(nodes.len()) {
            for node in nodes.iter() {
                report.set(node, instead.clone());
            }
        }
        report
    }
}

fn epoch_mismatch() -> NodeAnswer {
    NodeAnswer::Failed(NodeError::Other("it did not vote in one epoch with the other nodes".into()))
}
