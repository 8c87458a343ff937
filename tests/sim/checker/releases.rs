//! A reported loss is true (R31): the release of a valid lease does not report `NotHeld`.
//!
//! The exceptions are the guarantee's conditions. Those of mutual exclusion are left to the run, which knows its faults.

use std::collections::BTreeMap;

use redfence_proto::redlock::{Input, Operation, Output, ReleaseOutcome};
use redfence_proto::{Event, Owner, Request, Timestamp};
use redfence_testing::call::NodeCall;
use redfence_testing::resp::Frame;

use super::Findings;
use super::breaks::BreakTracker;
use crate::world::Host;
use crate::world::capture::ServedRequest;
use crate::world::log::{LogEntry, LogEvent};

#[derive(Default)]
pub(super) struct ReleaseChecker {
    leases: BTreeMap<Owner, LeaseHistory>,
    /// The true times of the latest step of a join that changes a node, and of the latest step of a bootstrap.
    last_join: u64,
    last_bootstrap: u64,
    breaks: BreakTracker,
}

#[derive(Default)]
struct LeaseHistory {
    /// The true time at which its attempt began.
    started_at: u64,
    /// The session's deadline, until it reports a loss.
    valid_until: Option<Timestamp>,
    /// The true time at which its session began to release it within that deadline.
    released_at: Option<u64>,
    /// The releases by owner value that have begun.
    revocations: usize,
    is_broken: bool,
    /// The hosts whose extension has met its tombstone.
    late_extenders: Vec<Host>,
}

/// Who has released a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Releaser {
    Guard,
    Portable,
}

impl ReleaseChecker {
    pub(super) fn observe(&mut self, entry: &LogEntry, findings: &mut Findings) {
        match &entry.event {
            LogEvent::Start { owner, .. } => self.lease(*owner).started_at = entry.at,
            LogEvent::Input { owner, now, input: Input::Release } => {
                let lease = self.lease(*owner);
                if lease.valid_until.take().is_some_and(|deadline| *now < deadline) {
                    lease.released_at = Some(entry.at);
                }
            }
            LogEvent::Outputs { owner, outputs } => {
                for output in outputs {
                    if let Output::Event(event) = output {
                        self.observe_event(entry, *owner, *event, findings);
                    }
                }
            }
            LogEvent::Revoking(owner) => self.lease(*owner).revocations += 1,
            LogEvent::LossReported { owner, started_at } => {
                self.judge_loss(entry, (*owner, Releaser::Portable), *started_at, findings);
            }
            LogEvent::Served(served) => self.observe_request(entry, served),
            _ => {}
        }
    }

    fn lease(&mut self, owner: Owner) -> &mut LeaseHistory {
        self.leases.entry(owner).or_default()
    }

    fn observe_event(&mut self, entry: &LogEntry, owner: Owner, event: Event, findings: &mut Findings) {
        let lease = self.lease(owner);
        match event {
            Event::Acquired { valid_until, .. } | Event::Extended { valid_until, .. } => {
                lease.valid_until = lease.valid_until.max(Some(valid_until));
            }
            Event::Lost(_) => lease.valid_until = None,
            Event::Released(ReleaseOutcome::NotHeld) => {
                if let Some(released_at) = lease.released_at {
                    self.judge_loss(entry, (owner, Releaser::Guard), released_at, findings);
                }
            }
            _ => {}
        }
    }

    fn observe_request(&mut self, &LogEntry { at, host, .. }: &LogEntry, served: &ServedRequest) {
        for owner in self.breaks.observe(host, served) {
            self.lease(owner).is_broken = true;
        }
        match served.call {
            NodeCall::Operation(Operation::Renew { owner, .. }) => {
                let meets_tombstone =
                    matches!(&served.reply, Some(Frame::Array(parts)) if parts[..] == [Frame::Int(-2)]);
                self.lease(owner).late_extenders.extend(served.from.filter(|_| meets_tombstone));
            }
            NodeCall::Join(Request::Begin { .. }) => self.last_bootstrap = at,
            NodeCall::Join(Request::Raise { .. } | Request::Admit { .. })
            | NodeCall::Read { .. }
            | NodeCall::Write { .. } => self.last_join = at,
            _ => {}
        }
    }

    fn judge_loss(
        &self,
        entry: &LogEntry,
        (owner, releaser): (Owner, Releaser),
        began: u64,
        findings: &mut Findings,
    ) {
        let lease = &self.leases[&owner];
        // "Unbroken leases". A portable release is itself one by owner value.
        let is_broken = lease.is_broken || lease.revocations > usize::from(releaser == Releaser::Portable);
        // "Undisturbed releases".
        let is_disturbed = self.last_join >= began
            || self.last_bootstrap >= lease.started_at
            || lease.late_extenders.iter().any(|host| *host != entry.host);
        if !is_broken && !is_disturbed {
            let LogEntry { host, at, .. } = entry;
            findings.false_losses.push(format!(
                "{host} at {at}us: a false loss of a {releaser:?}: {} was valid when its release began at {began}us",
                owner.short()
            ));
        }
    }
}
