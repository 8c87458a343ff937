//! Compares every answer of a node with the reference.
//!
//! Each command runs once more on a [`Keyspace`], in the order and at the times at which the node read it.
//! That checks the node's expiry, restarts and wire format. The keyspace has no index, so a page that a
//! rejoin reads also shows whether the node's index lacks an entry.

use std::collections::{BTreeMap, HashSet};

use redfence_proto::invariants::{no_orphan, release_safety};
use redfence_proto::lua::Script;
use redfence_proto::message::{Record, Terms};
use redfence_proto::mutant::Mutants;
use redfence_proto::node::{NodeState, Obstacle, perform};
use redfence_proto::operation::Operation;
use redfence_proto::scripts::Slot;
use redfence_proto::{Quorum, Reply, Request, Stand, Ttl};
use redfence_testing::ReferenceNode;
use redfence_testing::marks::Mark;

use super::Findings;
use super::keyspace::{Key, Keyspace, View};
use super::votes::{self, Joins, Step};
use crate::world::call::Call;
use crate::world::capture::{Served, is_deferral};
use crate::world::log::{Entry, What};
use crate::world::resp::Frame;
use crate::world::{Host, World};

const HANDSHAKE: Operation = Operation::Request(Request::Greet { longest: Ttl::MIN });

#[derive(Default)]
struct Node {
    data: Keyspace,
    saved: Keyspace,
    /// The record belongs to another life of the server.
    restarted: bool,
    /// If it is a copy: the first server of its node.
    origin: Option<Host>,
    scripts: HashSet<Script>,
    /// Read and not answered: what the answer must be.
    expected: BTreeMap<(u64, u64), Expected>,
}

#[derive(Debug)]
enum Expected {
    Exactly(Frame),
    /// An answer to the handshake that begins with these fields.
    Record(Vec<Frame>),
    /// The first of these entries, or all of them on the last page.
    Page {
        quarantine: u64,
        entries: Vec<(String, String, u64)>,
    },
    AnError,
    Deferral,
}

/// All nodes, as the reference has them after the entries seen.
pub(crate) struct Nodes {
    nodes: BTreeMap<Host, Node>,
    /// What the protocol has in it: the reference is as wrong as the nodes, and only what comes of
    /// it is found.
    mutants: Mutants,
    quorum: Quorum,
    joins: Joins,
    /// For the first server of each node: the rank of the latest epoch that admitted a server, and that server.
    admitted: BTreeMap<Host, (Option<usize>, Host)>,
}

impl Nodes {
    /// Those of a world that has not begun.
    pub(crate) fn of(world: &World) -> Self {
        let quorum = Quorum::of(world.shape.nodes);
        Self {
            nodes: BTreeMap::new(),
            mutants: world.shape.lock.mutants,
            quorum,
            joins: Joins::default(),
            admitted: BTreeMap::new(),
        }
    }

    /// What a node keeps about a resource: its record, the number, and the lock key.
    pub(crate) fn stand(&self, host: Host, resource: &str) -> (Record, u64, Option<Key>) {
        let Some(Node { data, .. }) = self.nodes.get(&host) else { return (Record::default(), 0, None) };
        (data.record, data.number(resource), data.keys.get(resource).copied())
    }

    /// The nodes that have a vote in the present life of their server.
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

    pub(crate) fn see(&mut self, entry: &Entry, findings: &mut Findings) {
        let Entry { host: host @ Host::Node(_), what, at } = entry else { return };
        let node = self.nodes.entry(*host).or_default();
        match what {
            What::Served(served) => match &served.answer {
                None => {
                    let Some(step) = node.read(served, self.mutants, findings) else { return };
                    findings.batched += u64::from(served.is_batched());
                    let wrong = votes::at_one_node(&step);
                    let run = self.joins.see(self.quorum, *host, served, &step);
                    if let (None, Some(epoch)) = (step.before.record.epoch, step.after.record.epoch) {
                        let admission = (self.joins.rank(epoch), *host);
                        let latest = self.admitted.entry(node.origin.unwrap_or(*host)).or_insert(admission);
                        *latest = admission.max(*latest);
                    }
                    let told = |text| format!("{host} at {at}us, {:?}: {text}", served.call);
                    findings.problems.extend(wrong.into_iter().chain(run).map(told));
                }
                Some(answer) => node.answered(served, answer, *at, *host, findings),
            },
            What::Touched(millis) => node.data.pass_to(*millis),
            What::Declined(served) => {
                node.data.pass_to(served.millis);
                node.scripts.extend(served.script);
            }
            What::Wiped => node.data = Keyspace::default(),
            What::Evicted { lock, record } => node.data.evict(lock.as_deref(), *record),
            What::Saved(millis) => {
                node.data.pass_to(*millis);
                node.saved = node.data.clone();
            }
            What::TurnedBack => node.data = node.saved.clone(),
            What::CopyOf(original) => {
                let Node { data, origin, .. } = &self.nodes[original];
                let (data, origin) = (data.clone(), origin.or(Some(*original)));
                self.nodes.insert(*host, Node { data, origin, restarted: true, ..Node::default() });
            }
            What::Crashed => {
                node.expected.clear();
                node.scripts.clear();
                node.restarted = true;
            }
            _ => {}
        }
    }
}

impl Node {
    /// Does what the node does, and returns the step if there was one.
    fn read(&mut self, served: &Served, mutants: Mutants, findings: &mut Findings) -> Option<Step> {
        self.data.pass_to(served.millis);
        if served.by_digest && served.script.is_some_and(|script| !self.scripts.contains(&script)) {
            findings.marks.insert(Mark::ScriptUnknown);
            self.expected.insert(served.number, Expected::AnError);
            return None;
        }
        self.scripts.extend(served.script);
        // A wait list may only refuse a lock that is free.
        let acquires = match served.call.request() {
            Some(Request::Acquire { .. }) => self.data.record.epoch.is_some(),
            request => matches!(request, Some(Request::AcquireClassic { .. })),
        };
        if served.deferred && acquires && !self.data.keys.contains_key(&served.resource) {
            self.expected.insert(served.number, Expected::Deferral);
            return None;
        }
        let operation = if let Call::Operation(operation) = served.call { operation } else { HANDSHAKE };
        let unchanged = (self.data.record, self.restarted);
        let Ok(step) = self.execute(operation, served, mutants, findings) else {
            self.expected.insert(served.number, Expected::AnError);
            return None;
        };
        let Record { epoch: vote, joining, .. } = self.data.record;
        let is_claimed = |epoch| vote.is_none() && joining == Some(epoch);
        let expected = match served.call {
            Call::Operation(_) => spell(&step),
            Call::Peek => {
                (self.data.record, self.restarted) = unchanged;
                spell(&step)
            }
            Call::Read { epoch, claimed, ref after }
                if (claimed && is_claimed(epoch)) || (!claimed && vote == Some(epoch)) =>
            {
                let mut entries = self.data.entries(served.millis);
                entries.retain(|(name, ..)| name > after);
                let quarantine = self.data.quarantine.map_or(0, |end| end - served.millis + 1);
                Expected::Page { quarantine, entries }
            }
            Call::Write { epoch, quarantine, ref entries } if is_claimed(epoch) => {
                self.data.write(served.millis, quarantine, entries);
                findings.copied += entries.iter().filter(|entry| entry.life > 0).count() as u64;
                Expected::Exactly(Frame::Int(1))
            }
            Call::Read { .. } | Call::Write { .. } => Expected::Exactly(Frame::Null),
        };
        self.expected.insert(served.number, expected);
        Some(step)
    }

    fn execute(
        &mut self,
        operation: Operation,
        served: &Served,
        mutants: Mutants,
        findings: &mut Findings,
    ) -> Result<Step, Obstacle> {
        let (data, now) = (&mut self.data, served.millis);
        let mut key = data.keys.get(&served.resource).copied();
        if let (Some(key), Some(owners)) = (&mut key, data.conflicts.get_mut(&served.resource)) {
            owners.apply(operation, &mut key.owner);
        }
        let before = NodeState {
            record: data.record,
            number: data.number(&served.resource),
            lock: key.map(|key| (key.owner, key.end - now)),
            restarted: self.restarted && data.record != Record::default(),
        };
        let was_ended = operation.owner().is_some_and(|owner| data.tombstones.contains_key(&owner));
        let was_quarantined = data.quarantine.is_some();
        let mut view = View { node: ReferenceNode(before), data, now };
        let reply = perform(&mut view, operation, mutants)?;
        let after = view.node.0;
        let request = Call::Operation(operation).request().expect("an operation has a request");
        let owner = |state: &NodeState| state.lock.map(|(owner, _)| owner);
        findings.violations.extend(release_safety(request, owner(&before), owner(&after)).err());
        if matches!(request, Request::Admit { .. }) && after.record.epoch != before.record.epoch {
            data.numbers.clear();
            data.floor = after.number;
        } else if after.number != before.number {
            data.numbers.insert(Slot::of(&served.resource).index(), after.number);
        }
        (data.record, self.restarted) = (after.record, after.restarted);
        if let Some((owner, left)) = after.lock {
            let asked = match request {
                Request::Acquire { ttl, .. }
                | Request::AcquireClassic { ttl, .. }
                | Request::Extend { ttl, .. } => ttl.as_millis(),
                _ => 0,
            };
            let own = key.filter(|key| key.owner == owner);
            let (ttl, is_copy) = own.map_or((asked, false), |key| (key.ttl.max(asked), key.is_copy));
            findings.violations.extend(no_orphan(left, ttl.max(1)).err());
            data.keys.insert(served.resource.clone(), Key { owner, end: now + left, ttl, is_copy });
        } else {
            data.keys.remove(&served.resource);
        }
        Ok(Step { operation, request, before, after, reply, was_ended, was_quarantined })
    }

    fn answered(&mut self, served: &Served, answer: &Frame, at: u64, host: Host, findings: &mut Findings) {
        let expected = self.expected.remove(&served.number);
        if expected.as_ref().is_some_and(|expected| expected.accepts(answer)) {
            findings.answers_checked += 1;
        } else {
            let text =
                format!("{host} at {at}us: the reference does not answer so, but {expected:?}: {served}");
            findings.problems.push(text);
        }
    }
}

impl Expected {
    fn accepts(&self, answer: &Frame) -> bool {
        match (self, answer) {
            (Self::Exactly(frame), _) => frame == answer,
            (Self::Record(fields), Frame::Array(told)) => told.starts_with(fields),
            (Self::Page { quarantine, entries }, Frame::Array(told)) => {
                let [left, last, Frame::Array(page)] = &told[..] else { return false };
                let is_due =
                    |name: &String| !matches!(last, Frame::Bulk(last) if name.as_bytes() > &last[..]);
                let entry = |(name, value, life): &(String, String, u64)| {
                    Frame::Array(vec![text(name), text(value), int(*life)])
                };
                let due: Vec<_> = entries.iter().filter(|(name, ..)| is_due(name)).map(entry).collect();
                *left == int(*quarantine) && *page == due
            }
            (Self::AnError, Frame::Error(_)) => true,
            (Self::Deferral, _) => is_deferral(answer),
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

/// A reply as it goes over the wire.
fn spell(&Step { operation, request, reply, before, .. }: &Step) -> Expected {
    let code = |code| Frame::Array(vec![Frame::Int(code)]);
    let is_renewal = matches!(operation, Operation::Renew { .. });
    Expected::Exactly(match (request, reply) {
        (Request::AcquireClassic { .. }, Reply::Mine(_)) => Frame::Simple("OK".to_owned()),
        (Request::AcquireClassic { .. }, _) | (_, Reply::Refused | Reply::Unknown) => Frame::Null,
        (_, Reply::Mine(Stand { number, epoch })) => text(format_args!("{number} {epoch}")),
        (_, Reply::Taken { number }) => {
            let own = before.lock.is_some_and(|(owner, _)| Some(owner) == request.owner());
            let left = before.lock.map_or(Frame::Int(-2), |(_, left)| int(left));
            Frame::Array(vec![Frame::Int(0), int(number), left, Frame::Int(own.into())])
        }
        (Request::Acquire { .. } | Request::Confirm { .. }, Reply::NotMine) => code(0),
        (_, Reply::NotMine) if is_renewal => code(0),
        (_, Reply::NotMine) => Frame::Int(0),
        (_, Reply::Empty) => code(-1),
        (_, Reply::Released) if is_renewal => code(-2),
        (_, Reply::Extended | Reply::Released) => Frame::Int(1),
        (_, Reply::Record(Record { epoch, joining, high, terms })) => {
            let or_null = |number: Option<u64>| number.map_or(Frame::Null, text);
            let restarts = |terms: Terms| if terms.trusts_restarts { "trusted" } else { "checked" };
            return Expected::Record(vec![
                or_null(epoch),
                or_null(joining),
                or_null(high),
                or_null(terms.map(|terms| terms.cluster)),
                or_null(terms.map(|terms| terms.nodes.into())),
                or_null(terms.map(|terms| terms.longest)),
                terms.map(restarts).map_or(Frame::Null, text),
            ]);
        }
    })
}
