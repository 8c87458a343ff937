//! Compares every reply of a node with the executable specification.
//!
//! Each command runs once more on a [`Keyspace`], in the order and at the times at which the node read it.
//! That checks the node's expiry, restarts and wire format. The keyspace has no index, so a page that a
//! rejoin reads also shows whether the node's index lacks an entry.

use std::collections::{BTreeMap, HashSet};

use redfence_proto::mutant::Mutants;
use redfence_proto::node::keys::Slot;
use redfence_proto::node::lua::Script;
use redfence_proto::node::{NodeState, Obstacle, apply, join};
use redfence_proto::redlock::invariants::{no_orphan, operation_safety};
use redfence_proto::redlock::{Operation, Reply};
use redfence_proto::values::{Record, Terms};
use redfence_proto::{Quorum, Request, Ttl, Vote};
use redfence_testing::ReferenceNode;
use redfence_testing::call::NodeCall;
use redfence_testing::marks::Mark;
use redfence_testing::resp::Frame;

use super::Findings;
use super::keyspace::{Key, Keyspace, LockView};
use super::votes::{self, Exchange, JoinChecker, NodeStep};
use crate::world::capture::{ServedRequest, is_deferral};
use crate::world::log::{LogEntry, LogEvent};
use crate::world::{Host, World};

const HANDSHAKE: Request = Request::Handshake { longest: Ttl::MIN };

#[derive(Default)]
struct NodeModel {
    data: Keyspace,
    dump: Keyspace,
    /// The node record belongs to an earlier incarnation of the server.
    restarted: bool,
    /// Like `restarted`, but the connections stay open, so the node votes until its next handshake.
    has_new_replication_id: bool,
    /// For a copied server: the first server of the same node.
    origin: Option<Host>,
    scripts: HashSet<Script>,
    /// The expected reply to each pending request, by request ID.
    expected: BTreeMap<(u64, u64), ExpectedReply>,
}

#[derive(Debug)]
enum ExpectedReply {
    Exactly(Frame),
    /// A handshake reply that begins with these fields.
    Record(Vec<Frame>),
    /// A page of the index: a prefix of these entries, or all of them on the last page.
    Page {
        quarantine: u64,
        entries: Vec<(String, String, u64)>,
    },
    Error,
    Deferral,
}

/// The state that the specification gives each node, after the log entries observed so far.
pub(crate) struct NodeChecker {
    nodes: BTreeMap<Host, NodeModel>,
    /// The specification has the same mutants as the nodes, so only a mutant's consequences are detected.
    mutants: Mutants,
    quorum: Quorum,
    joins: JoinChecker,
    /// For the first server of each node: the rank of the latest epoch that admitted a server, and that
    /// server.
    admitted: BTreeMap<Host, (Option<usize>, Host)>,
}

impl NodeChecker {
    /// The state before the first log entry.
    pub(crate) fn of(world: &World) -> Self {
        let quorum = Quorum::of(world.config.nodes);
        Self {
            nodes: BTreeMap::new(),
            mutants: world.config.lock.mutants,
            quorum,
            joins: JoinChecker::default(),
            admitted: BTreeMap::new(),
        }
    }

    /// A node's record, and its counter and key for this lock.
    pub(crate) fn lock_state(&self, host: Host, lock_name: &str) -> (Record, u64, Option<Key>) {
        let Some(NodeModel { data, .. }) = self.nodes.get(&host) else { return (Record::default(), 0, None) };
        (data.record, data.counter(lock_name), data.keys.get(lock_name).copied())
    }

    /// The nodes that have a vote in their current incarnation.
    pub(super) fn voters(&self) -> impl Iterator<Item = (Host, &Keyspace)> {
        let voting =
            self.nodes.iter().filter(|(_, node)| node.data.record.epoch.is_some() && !node.restarted);
        voting.map(|(host, node)| (*host, &node.data))
    }

    /// Whether another server of the same node was admitted in a later epoch.
    pub(super) fn is_replaced(&self, host: Host) -> bool {
        self.admitted
            .get(&self.nodes[&host].origin.unwrap_or(host))
            .is_some_and(|(_, latest)| *latest != host)
    }

    pub(crate) fn observe(&mut self, entry: &LogEntry, findings: &mut Findings) {
        let LogEntry { host: host @ Host::Node(_), event, at } = entry else { return };
        let node = self.nodes.entry(*host).or_default();
        match event {
            LogEvent::Served(served) => match &served.reply {
                None => {
                    let Some(step) = node.on_request(served, self.mutants, findings) else { return };
                    findings.requests_batched += u64::from(served.is_batched());
                    let node_error = votes::check_node_step(&step);
                    let join_error = self.joins.observe(self.quorum, *host, served, &step);
                    if let (None, Some(epoch)) = (step.before.record.epoch, step.after.record.epoch) {
                        let admission = (self.joins.rank(epoch), *host);
                        let latest = self.admitted.entry(node.origin.unwrap_or(*host)).or_insert(admission);
                        *latest = admission.max(*latest);
                    }
                    let with_context = |text| format!("{host} at {at}us, {:?}: {text}", served.call);
                    findings.problems.extend(node_error.into_iter().chain(join_error).map(with_context));
                }
                Some(reply) => node.on_reply(served, reply, *at, *host, findings),
            },
            LogEvent::ClockRead(millis) => node.data.expire(*millis),
            LogEvent::Declined(served) => {
                node.data.expire(served.millis);
                node.scripts.extend(served.script);
            }
            LogEvent::Wiped => node.data = Keyspace::default(),
            LogEvent::Evicted { lock, record } => node.data.evict(lock.as_deref(), *record),
            LogEvent::DumpSaved(millis) => {
                node.data.expire(*millis);
                node.dump = node.data.clone();
            }
            LogEvent::DumpLoaded => node.data = node.dump.clone(),
            LogEvent::CopyOf(original) => {
                let NodeModel { data, origin, .. } = &self.nodes[original];
                let (data, origin) = (data.clone(), origin.or(Some(*original)));
                self.nodes.insert(*host, NodeModel { data, origin, restarted: true, ..NodeModel::default() });
            }
            LogEvent::ReplicationIdChanged => node.has_new_replication_id = true,
            LogEvent::Crashed => {
                node.expected.clear();
                node.scripts.clear();
                node.restarted = true;
            }
            _ => {}
        }
    }
}

impl NodeModel {
    /// Applies a request and records the expected reply. Returns `None` for an error or a deferral.
    fn on_request(
        &mut self,
        served: &ServedRequest,
        mutants: Mutants,
        findings: &mut Findings,
    ) -> Option<NodeStep> {
        self.data.expire(served.millis);
        if served.by_digest && served.script.is_some_and(|script| !self.scripts.contains(&script)) {
            findings.marks.insert(Mark::ScriptUnknown);
            self.expected.insert(served.id, ExpectedReply::Error);
            return None;
        }
        self.scripts.extend(served.script);
        // A wait list may only refuse a lock that is free.
        let acquires = match served.call.operation() {
            Some(Operation::Acquire { .. } | Operation::Restore { .. }) => self.data.record.epoch.is_some(),
            operation => matches!(operation, Some(Operation::AcquireClassic { .. })),
        };
        if served.deferred && acquires && !self.data.keys.contains_key(&served.lock_name) {
            self.expected.insert(served.id, ExpectedReply::Deferral);
            return None;
        }
        let unchanged = (self.data.record, self.restarted, self.has_new_replication_id);
        // Every call that is not about a lock begins with the handshake.
        if served.call.operation().is_none() {
            self.restarted |= std::mem::take(&mut self.has_new_replication_id);
        }
        let Ok(step) = self.execute(served, mutants, findings) else {
            self.expected.insert(served.id, ExpectedReply::Error);
            return None;
        };
        let Record { epoch: vote, joining, .. } = self.data.record;
        let is_claimed = |epoch| vote.is_none() && joining == Some(epoch);
        let expected = match served.call {
            NodeCall::Operation(_) | NodeCall::Join(_) => encode_reply(&step),
            NodeCall::ReadOnlyHandshake => {
                (self.data.record, self.restarted, self.has_new_replication_id) = unchanged;
                encode_reply(&step)
            }
            NodeCall::Read { epoch, claimed, ref after }
                if (claimed && is_claimed(epoch)) || (!claimed && vote == Some(epoch)) =>
            {
                let mut entries = self.data.entries(served.millis);
                entries.retain(|(name, ..)| name > after);
                let quarantine = self.data.quarantine.map_or(0, |expires_at| expires_at - served.millis + 1);
                ExpectedReply::Page { quarantine, entries }
            }
            NodeCall::Write { epoch, quarantine, ref entries } if is_claimed(epoch) => {
                self.data.write(served.millis, quarantine, entries);
                findings.entries_copied +=
                    entries.iter().filter(|entry| entry.remaining_ttl > 0).count() as u64;
                ExpectedReply::Exactly(Frame::Int(1))
            }
            NodeCall::Read { .. } | NodeCall::Write { .. } => ExpectedReply::Exactly(Frame::Null),
        };
        self.expected.insert(served.id, expected);
        Some(step)
    }

    fn execute(
        &mut self,
        served: &ServedRequest,
        mutants: Mutants,
        findings: &mut Findings,
    ) -> Result<NodeStep, Obstacle> {
        let (data, now) = (&mut self.data, served.millis);
        let mut key = data.keys.get(&served.lock_name).copied();
        let operation = served.call.operation();
        let mut shared_key = None;
        if let Some(Operation::Release { owner } | Operation::End { owner, .. }) = operation
            && let (Some(key), Some(owners)) = (&mut key, data.conflicts.get_mut(&served.lock_name))
        {
            let original = *key;
            shared_key = owners.release(owner, &mut key.owner).then_some(original);
        }
        let before = NodeState {
            record: data.record,
            counter: data.counter(&served.lock_name),
            lock: key.map(|key| (key.owner, key.expires_at - now)),
            restarted: self.restarted && data.record != Record::default(),
        };
        let had_tombstone =
            operation.is_some_and(|operation| data.tombstones.contains_key(&operation.owner()));
        let was_quarantined = data.quarantine.is_some();
        let mut view = LockView { node: ReferenceNode(before), data, now };
        let exchange = match served.call {
            NodeCall::Operation(operation) => {
                Exchange::Operation(operation, apply(&mut view, operation, mutants)?)
            }
            NodeCall::Join(request) => Exchange::Join(request, join(&mut view, request, mutants)?),
            _ => Exchange::Join(HANDSHAKE, join(&mut view, HANDSHAKE, mutants)?),
        };
        let after = view.node.0;
        let owner = |state: &NodeState| state.lock.map(|(owner, _)| owner);
        findings.violations.extend(
            operation.and_then(|operation| operation_safety(operation, owner(&before), owner(&after)).err()),
        );
        if matches!(served.call, NodeCall::Join(Request::Admit { .. }))
            && after.record.epoch != before.record.epoch
        {
            data.counters.clear();
            data.floor = after.counter;
        } else if after.counter != before.counter {
            data.counters.insert(Slot::of(&served.lock_name).index(), after.counter);
        }
        (data.record, self.restarted) = (after.record, after.restarted);
        if let Some((owner, remaining)) = after.lock {
            let requested_ttl = match operation {
                Some(
                    Operation::Acquire { ttl, .. }
                    | Operation::Restore { ttl, .. }
                    | Operation::Renew { ttl, .. }
                    | Operation::AcquireClassic { ttl, .. }
                    | Operation::Extend { ttl, .. },
                ) => ttl.as_millis(),
                _ => 0,
            };
            let own = key.filter(|key| key.owner == owner);
            let (ttl, is_copy) =
                own.map_or((requested_ttl, false), |key| (key.ttl.max(requested_ttl), key.is_copy));
            findings.violations.extend(no_orphan(remaining, ttl.max(1)).err());
            data.keys
                .insert(served.lock_name.clone(), Key { owner, expires_at: now + remaining, ttl, is_copy });
        } else {
            data.keys.remove(&served.lock_name);
        }
        data.keys.extend(shared_key.map(|key| (served.lock_name.clone(), key)));
        Ok(NodeStep { exchange, before, after, had_tombstone, was_quarantined })
    }

    fn on_reply(
        &mut self,
        served: &ServedRequest,
        reply: &Frame,
        at: u64,
        host: Host,
        findings: &mut Findings,
    ) {
        let expected = self.expected.remove(&served.id);
        if expected.as_ref().is_some_and(|expected| expected.accepts(reply)) {
            findings.replies_checked += 1;
        } else {
            let text =
                format!("{host} at {at}us: the reference does not answer so, but {expected:?}: {served}");
            findings.problems.push(text);
        }
    }
}

impl ExpectedReply {
    fn accepts(&self, reply: &Frame) -> bool {
        match (self, reply) {
            (Self::Exactly(frame), _) => frame == reply,
            (Self::Record(fields), Frame::Array(actual)) => actual.starts_with(fields),
            (Self::Page { quarantine, entries }, Frame::Array(actual)) => {
                let [remaining, last, Frame::Array(page)] = &actual[..] else { return false };
                let is_due =
                    |name: &String| !matches!(last, Frame::Bulk(last) if name.as_bytes() > &last[..]);
                let entry = |(name, value, remaining_ttl): &(String, String, u64)| {
                    Frame::Array(vec![text(name), text(value), int(*remaining_ttl)])
                };
                let due: Vec<_> = entries.iter().filter(|(name, ..)| is_due(name)).map(entry).collect();
                *remaining == int(*quarantine) && *page == due
            }
            (Self::Error, Frame::Error(_)) => true,
            (Self::Deferral, _) => is_deferral(reply),
            _ => false,
        }
    }
}

fn int(number: u64) -> Frame {
    Frame::Int(number.cast_signed())
}

fn text(value: impl ToString) -> Frame {
    Frame::Bulk(value.to_string().into_bytes())
}

/// Encodes the specification's reply as the node must send it.
fn encode_reply(step: &NodeStep) -> ExpectedReply {
    match step.exchange {
        Exchange::Operation(operation, reply) => {
            ExpectedReply::Exactly(encode_lock_reply(operation, reply, &step.before))
        }
        Exchange::Join(_, record) => ExpectedReply::Record(encode_record(record)),
    }
}

fn encode_lock_reply(operation: Operation, reply: Reply, before: &NodeState) -> Frame {
    let code = |code| Frame::Array(vec![Frame::Int(code)]);
    let pair = |number: u64, epoch: Option<u64>| text(format_args!("{number} {}", epoch.unwrap_or(0)));
    match (operation, reply) {
        (Operation::AcquireClassic { .. }, Reply::Vote(_)) => Frame::Simple("OK".to_owned()),
        (Operation::AcquireClassic { .. }, _) => Frame::Null,
        (_, Reply::Vote(Vote { counter, epoch })) => pair(counter, Some(epoch)),
        (_, Reply::Held { remaining_ttl, epoch }) => pair(remaining_ttl, epoch),
        (_, Reply::Ended { remaining_ttl, epoch }) => pair(remaining_ttl.unwrap_or(0), epoch),
        (_, Reply::Taken { counter }) => {
            let own = before.lock.is_some_and(|(owner, _)| owner == operation.owner());
            let remaining = before.lock.map_or(Frame::Int(-2), |(_, remaining)| int(remaining));
            Frame::Array(vec![Frame::Int(0), int(counter), remaining, Frame::Int(own.into())])
        }
        (Operation::Extend { .. } | Operation::Release { .. } | Operation::End { .. }, Reply::NotMine) => {
            Frame::Int(0)
        }
        (_, Reply::NotMine) | (Operation::Acquire { .. } | Operation::Restore { .. }, Reply::Tombstone) => {
            code(0)
        }
        (_, Reply::NoVote) => code(-1),
        (_, Reply::Tombstone) => code(-2),
        (_, Reply::Extended | Reply::Released) => Frame::Int(1),
        _ => unreachable!("{operation} led to {reply}"),
    }
}

fn encode_record(Record { epoch, joining, high, terms }: Record) -> Vec<Frame> {
    let or_null = |number: Option<u64>| number.map_or(Frame::Null, text);
    let restarts = |terms: Terms| if terms.trusts_restarts { "trusted" } else { "checked" };
    vec![
        or_null(epoch),
        or_null(joining),
        or_null(high),
        or_null(terms.map(|terms| terms.cluster)),
        or_null(terms.map(|terms| terms.nodes.into())),
        or_null(terms.map(|terms| terms.longest)),
        terms.map(restarts).map_or(Frame::Null, text),
    ]
}
