//! Checks that no rival could win, whether or not one tries.
//!
//! While a lease is valid, the voters whose key and quarantine end before its validity must not form a
//! quorum. After a lease was revoked, neither must the voters that lack its tombstone. Only a won round or an
//! admission can break these rules, so they are checked there. An admitted node must also have every lease
//! that was valid when its run began to raise the others.

use std::collections::{BTreeMap, BTreeSet};

use redfence_proto::redlock::{Input, Output};
use redfence_proto::values::TOMBSTONE_MARGIN;
use redfence_proto::{Event, Owner, Quorum, Request, Timestamp};
use redfence_testing::call::NodeCall;

use super::Findings;
use super::breaks::BreakTracker;
use super::keyspace::Keyspace;
use super::leases::Revocations;
use super::nodes::NodeChecker;
use crate::world::log::{LogEntry, LogEvent};
use crate::world::{Host, World, node_millis_at};

/// A lower bound on a tombstone's TTL on any simulated clock, in microseconds.
const MIN_TOMBSTONE_MICROS: u64 = TOMBSTONE_MARGIN * 1_000 / 4;

pub(super) struct ProtectionChecker<'a> {
    world: &'a World,
    revoked: &'a Revocations,
    entries_seen: usize,
    lock_names: BTreeMap<Owner, &'a str>,
    /// The true time until which each owner may rely on its lock.
    valid: BTreeMap<Owner, u64>,
    /// For each run of a rejoin: whether it has raised a node, and the leases that it must copy.
    runs: BTreeMap<u64, (bool, BTreeMap<Owner, u64>)>,
    /// Owners whose release or break has begun.
    ended: BTreeSet<Owner>,
    breaks: BreakTracker,
}

impl<'a> ProtectionChecker<'a> {
    pub(super) fn new(world: &'a World, revoked: &'a Revocations) -> Self {
        Self {
            world,
            revoked,
            entries_seen: 0,
            lock_names: BTreeMap::new(),
            valid: BTreeMap::new(),
            runs: BTreeMap::new(),
            ended: BTreeSet::new(),
            breaks: BreakTracker::default(),
        }
    }

    pub(super) fn observe(&mut self, entry: &'a LogEntry, nodes: &NodeChecker, findings: &mut Findings) {
        self.entries_seen += 1;
        match entry.event {
            LogEvent::Start { owner, ref lock_name, .. } => _ = self.lock_names.insert(owner, lock_name),
            LogEvent::Input { owner, input: Input::Release, .. } | LogEvent::Revoking(owner) => {
                self.ended.insert(owner);
            }
            LogEvent::ValidityReported { owner, until, .. } => {
                self.record_validity(entry, owner, until, nodes, findings)
            }
            LogEvent::Outputs { owner, ref outputs } => {
                for output in outputs {
                    if let Output::Event(
                        Event::Acquired { valid_until, .. } | Event::Extended { valid_until, .. },
                    ) = *output
                    {
                        self.record_validity(entry, owner, valid_until, nodes, findings);
                    }
                }
            }
            LogEvent::Revoked(_) => self.check_tombstones(entry.at, nodes, findings),
            LogEvent::Served(ref served) if served.reply.is_none() => match served.call {
                NodeCall::Join(Request::Claim { epoch }) => {
                    self.valid.retain(|owner, until| *until > entry.at && !self.ended.contains(owner));
                    self.runs.entry(epoch).or_insert_with(|| (false, self.valid.clone()));
                }
                NodeCall::Join(Request::Raise { epoch, .. }) => {
                    if let Some(run @ (false, _)) = self.runs.get_mut(&epoch) {
                        *run = (true, self.valid.clone());
                    }
                }
                NodeCall::Join(Request::Admit { epoch, .. }) => {
                    self.check_copy(entry, epoch, nodes, findings);
                    self.valid.keys().for_each(|owner| self.check_keys(entry.at, *owner, nodes, findings));
                    self.check_tombstones(entry.at, nodes, findings);
                }
                _ => self.ended.extend(self.breaks.observe(entry.host, served)),
            },
            _ => {}
        }
    }

    fn record_validity(
        &mut self,
        entry: &LogEntry,
        owner: Owner,
        until: Timestamp,
        nodes: &NodeChecker,
        findings: &mut Findings,
    ) {
        let until = self.world.clock(entry.host).true_time_of(until.as_micros());
        let valid = self.valid.entry(owner).or_default();
        *valid = until.max(*valid);
        self.check_keys(entry.at, owner, nodes, findings);
    }

    /// Whether an owner still relies on a validity that this node does not protect to its end.
    fn is_exposed(&self, now: u64, (owner, until): (Owner, u64), node: Host, data: &Keyspace) -> bool {
        if now >= until || self.ended.contains(&owner) {
            return false;
        }
        let expires_at = node_millis_at(self.world.clock(node), until - 1);
        let name = self.lock_names[&owner];
        let key = data.keys.get(name).filter(|key| data.owners(name, key).contains(owner));
        key.map(|key| key.expires_at).max(data.quarantine).is_none_or(|last| last < expires_at)
    }

    fn check_keys(&self, now: u64, owner: Owner, nodes: &NodeChecker, findings: &mut Findings) {
        let until = self.valid[&owner];
        if let Some(unprotected) =
            self.quorum_matching(nodes, |node, data| self.is_exposed(now, (owner, until), node, data))
        {
            let owner = owner.short();
            findings
                .unprotected_leases
                .push(format!("at {now}us {owner} is valid until {until}us, but not at {unprotected:?}"));
        }
    }

    fn check_copy(
        &self,
        &LogEntry { at, host, .. }: &LogEntry,
        epoch: u64,
        nodes: &NodeChecker,
        findings: &mut Findings,
    ) {
        let admitted = nodes.voters().find(|(node, data)| *node == host && data.record.epoch == Some(epoch));
        let (Some((_, data)), Some((_, required))) = (admitted, self.runs.get(&epoch)) else { return };
        for (owner, _) in
            required.iter().filter(|(owner, until)| self.is_exposed(at, (**owner, **until), host, data))
        {
            findings
                .unprotected_leases
                .push(format!("{host} at {at}us: admitted without the lease of {}", owner.short()));
        }
    }

    fn check_tombstones(&self, now: u64, nodes: &NodeChecker, findings: &mut Findings) {
        for (owner, _) in self
            .revoked
            .iter()
            .filter(|(_, (index, at))| *index < self.entries_seen && now < at + MIN_TOMBSTONE_MICROS)
        {
            if let Some(unprotected) =
                self.quorum_matching(nodes, |_, data| !data.tombstones.contains_key(owner))
            {
                findings
                    .problems
                    .push(format!("at {now}us {} is revoked, but not at {unprotected:?}", owner.short()));
            }
        }
    }

    /// The voters that pass the test, if they form a quorum. A join can unite voters of different epochs, but
    /// a replaced server counts only in the epoch that it has.
    fn quorum_matching(
        &self,
        nodes: &NodeChecker,
        test: impl Fn(Host, &Keyspace) -> bool,
    ) -> Option<Vec<Host>> {
        let (mut current, mut by_epoch) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for (node, data) in nodes.voters().filter(|(node, data)| test(*node, data)) {
            current.extend((!nodes.is_replaced(node)).then_some(node));
            by_epoch.entry(data.record.epoch).or_default().push(node);
        }
        let quorum = Quorum::of(self.world.config.nodes);
        [current].into_iter().chain(by_epoch.into_values()).find(|found| quorum.is_reached_by(found.len()))
    }
}
