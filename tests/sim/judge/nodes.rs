//! Every answer of a node, held to the reference of one node.
//!
//! The embedded node answers our scripts by `proto::node::execute` on its own keyspace. Here the
//! same requests run once more on the model's few bytes, in the order and at the times at which the
//! node read them; expiry, restarts and the protocol on the wire are between the two.

use std::collections::{BTreeMap, BTreeSet};

use redfence_proto::invariants::{no_orphan, release_safety};
use redfence_proto::message::{Record, Terms};
use redfence_proto::mutant::Mutants;
use redfence_proto::node::{NodeState, Obstacle, execute_mutated};
use redfence_proto::scripts::Slot;
use redfence_proto::{Owner, Quorum, Reply, Request, Stand};
use redfence_testing::ReferenceNode;

use super::Findings;
use super::votes::{self, Joins};
use crate::world::Host;
use crate::world::World;
use crate::world::capture::{Served, is_deferral};
use crate::world::log::{Entry, What};
use crate::world::resp::Frame;

/// One resource at one node.
#[derive(Clone, Copy, Default)]
struct Kept {
    /// Who, and the last millisecond of the key's life.
    lock: Option<(Owner, u64)>,
    /// The longest life asked for the key.
    ttl: u64,
}

/// What a node has on its disk.
#[derive(Clone, Default)]
struct Data {
    record: Record,
    /// The number of every slot that has none of its own.
    floor: u64,
    numbers: BTreeMap<usize, u64>,
    kept: BTreeMap<String, Kept>,
}

#[derive(Default)]
struct Node {
    data: Data,
    saved: Data,
    /// The record belongs to another life of the server.
    restarted: bool,
    scripts: BTreeSet<&'static str>,
    /// Read and not answered: what the answer must be.
    expected: BTreeMap<(u64, u64), Expected>,
}

#[derive(Debug)]
enum Expected {
    Exactly(Frame),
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
}

impl Nodes {
    /// Those of a world that has not begun.
    pub(crate) fn of(world: &World) -> Self {
        let quorum = Quorum::of(world.shape.nodes);
        Self { nodes: BTreeMap::new(), mutants: world.shape.lock.mutants, quorum, joins: Joins::default() }
    }

    /// What a node keeps about a resource: its record, the number, and who has signed the key until
    /// when on its clock.
    pub(crate) fn stand(&self, host: Host, resource: &str) -> (Record, u64, Option<(Owner, u64)>) {
        let Some(node) = self.nodes.get(&host) else { return (Record::default(), 0, None) };
        let kept = node.data.kept.get(resource).copied().unwrap_or_default();
        (node.data.record, node.data.number(resource), kept.lock)
    }

    pub(crate) fn see(&mut self, entry: &Entry, findings: &mut Findings) {
        let Entry { host, what, at } = entry;
        let node = self.nodes.entry(*host).or_default();
        match what {
            What::Served(served) => match &served.answer {
                None => {
                    let Some((before, after, reply)) = node.read(served, self.mutants, findings) else {
                        return;
                    };
                    let wrong = votes::at_one_node(served.request, &before, &after, reply);
                    let wrong = wrong.map(|text| format!("{host}, {:?}: {text}", served.request));
                    let run = self.joins.see(self.quorum, *host, served, &before, &after);
                    let told = |text| format!("{text} (at {at}us)");
                    findings.problems.extend(wrong.into_iter().chain(run).map(told));
                }
                Some(answer) => node.answered(served, answer, *at, *host, findings),
            },
            What::Touched(millis) => node.pass_to(*millis),
            What::Wiped => node.data = Data::default(),
            What::Evicted { lock, record } => node.data.forget(lock.as_deref(), *record),
            What::Saved(millis) => {
                node.pass_to(*millis);
                node.saved = node.data.clone();
            }
            What::TurnedBack => node.data = node.saved.clone(),
            What::Crashed => {
                node.expected.clear();
                node.scripts.clear();
                node.restarted = true;
            }
            _ => {}
        }
    }
}

impl Data {
    fn number(&self, resource: &str) -> u64 {
        self.numbers.get(&Slot::of(resource).index()).copied().unwrap_or(self.floor)
    }

    fn forget(&mut self, lock: Option<&str>, record: bool) {
        if let Some(kept) = lock.and_then(|lock| self.kept.get_mut(lock)) {
            kept.lock = None;
        }
        if record {
            *self = Self { kept: std::mem::take(&mut self.kept), ..Self::default() };
        }
    }
}

impl Node {
    /// Keys whose time has passed are gone, also if the clock steps back later.
    fn pass_to(&mut self, millis: u64) {
        for kept in self.data.kept.values_mut() {
            kept.lock = kept.lock.filter(|(_, end)| *end >= millis);
        }
    }

    /// Does what the node does; where it was done, what the node was before and after, and its reply.
    fn read(
        &mut self,
        served: &Served,
        mutants: Mutants,
        findings: &mut Findings,
    ) -> Option<(NodeState, NodeState, Reply)> {
        self.pass_to(served.millis);
        let script = (!served.plain).then(|| script(served.request));
        let known = script.is_none_or(|script| self.scripts.contains(script));
        if served.by_digest && !known {
            findings.marks.insert(redfence_testing::marks::Mark::ScriptUnknown);
            self.expected.insert(served.number, Expected::AnError);
            return None;
        }
        self.scripts.extend(script);
        // A wait list may only refuse a lock that would have been granted.
        let acquires = match served.request {
            Request::Acquire { .. } => self.data.record.epoch.is_some(),
            request => matches!(request, Request::AcquireClassic { .. }),
        };
        let free = self.data.kept.get(&served.resource).is_none_or(|kept| kept.lock.is_none());
        if served.deferred && acquires && free {
            self.expected.insert(served.number, Expected::Deferral);
            return None;
        }
        let (before, after, reply) = self.execute(served, mutants, findings);
        let expected = match reply {
            Ok(reply) => Expected::Exactly(spell(served.request, reply, &before)),
            Err(_) => Expected::AnError,
        };
        self.expected.insert(served.number, expected);
        reply.ok().map(|reply| (before, after, reply))
    }

    fn execute(
        &mut self,
        served: &Served,
        mutants: Mutants,
        findings: &mut Findings,
    ) -> (NodeState, NodeState, Result<Reply, Obstacle>) {
        let data = &mut self.data;
        let kept = data.kept.get(&served.resource).copied().unwrap_or_default();
        let lock = kept.lock.map(|(owner, end)| (owner, end - served.millis));
        let number = data.number(&served.resource);
        let restarted = self.restarted && data.record != Record::default();
        let mut node = ReferenceNode(NodeState { record: data.record, number, lock, restarted });
        let before = node.0;
        let reply = execute_mutated(&mut node, served.request, mutants);
        let state = node.0;
        let owner = |state: &NodeState| state.lock.map(|(owner, _)| owner);
        let ttl = match served.request {
            Request::Acquire { ttl, .. }
            | Request::AcquireClassic { ttl, .. }
            | Request::Extend { ttl, .. } => ttl.as_millis(),
            _ => 0,
        };
        let longest = if owner(&before) == owner(&state) { kept.ttl.max(ttl) } else { ttl };
        findings.violations.extend(release_safety(served.request, owner(&before), owner(&state)).err());
        if let Some((_, left)) = state.lock {
            findings.violations.extend(no_orphan(left, longest.max(1)).err());
        }
        if matches!(served.request, Request::Admit { .. }) && state.record.epoch != before.record.epoch {
            data.numbers.clear();
            data.floor = state.number;
        } else if state.number != before.number {
            data.numbers.insert(Slot::of(&served.resource).index(), state.number);
        }
        (data.record, self.restarted) = (state.record, state.restarted);
        if served.owner().is_some() {
            let lock = state.lock.map(|(owner, left)| (owner, served.millis + left));
            data.kept.insert(served.resource.clone(), Kept { lock, ttl: longest });
        }
        (before, state, reply)
    }

    fn answered(&mut self, served: &Served, answer: &Frame, at: u64, host: Host, findings: &mut Findings) {
        let expected = self.expected.remove(&served.number);
        let fits = match &expected {
            Some(Expected::Exactly(frame)) => *frame == without_life(answer),
            Some(Expected::AnError) => matches!(answer, Frame::Error(_)),
            Some(Expected::Deferral) => is_deferral(answer),
            None => false,
        };
        if fits {
            findings.answers_checked += 1;
        } else {
            let text =
                format!("{host} at {at}us: the reference does not answer so, but {expected:?}: {served}");
            findings.problems.push(text);
        }
    }
}

/// Which script runs.
fn script(request: Request) -> &'static str {
    match request {
        Request::AcquireClassic { .. } => "classic",
        Request::Acquire { .. } => "acquire",
        Request::Confirm { .. } => "confirm",
        Request::Extend { .. } => "extend",
        Request::Release { .. } => "release",
        _ => "join",
    }
}

fn int(number: u64) -> Frame {
    Frame::Int(number.cast_signed())
}

fn text(number: u64) -> Frame {
    Frame::Bulk(number.to_string().into_bytes())
}

/// A greeting ends with the life of the server, which the reference does not name.
fn without_life(answer: &Frame) -> Frame {
    match answer {
        Frame::Array(told) if told.len() == 8 => Frame::Array(told[..7].to_vec()),
        other => other.clone(),
    }
}

/// A reply as it goes over the wire.
fn spell(request: Request, reply: Reply, before: &NodeState) -> Frame {
    match (request, reply) {
        (Request::AcquireClassic { .. }, Reply::Mine(_)) => Frame::Simple("OK".to_owned()),
        (Request::AcquireClassic { .. }, _) => Frame::Null,
        (_, Reply::Mine(Stand { number, epoch })) => Frame::Bulk(format!("{number} {epoch}").into_bytes()),
        (_, Reply::Taken { number }) => {
            let own = before.lock.is_some_and(|(owner, _)| Some(owner) == request.owner());
            let left = before.lock.map_or(Frame::Int(-2), |(_, left)| int(left));
            Frame::Array(vec![Frame::Int(0), int(number), left, Frame::Int(own.into())])
        }
        (Request::Confirm { .. }, Reply::NotMine) => Frame::Array(vec![Frame::Int(0)]),
        (_, Reply::NotMine) => Frame::Int(0),
        (_, Reply::Empty) => Frame::Array(vec![Frame::Int(-1)]),
        (_, Reply::Extended | Reply::Released) => Frame::Int(1),
        (_, Reply::Record(Record { epoch, joining, high, terms })) => {
            let or_null = |number: Option<u64>| number.map_or(Frame::Null, text);
            let restarts = |terms: Terms| if terms.trusts_restarts { "trusted" } else { "checked" };
            Frame::Array(vec![
                or_null(epoch),
                or_null(joining),
                or_null(high),
                or_null(terms.map(|terms| terms.cluster)),
                or_null(terms.map(|terms| terms.nodes.into())),
                or_null(terms.map(|terms| terms.longest)),
                terms.map_or(Frame::Null, |terms| Frame::Bulk(restarts(terms).into())),
            ])
        }
        (_, Reply::Refused | Reply::Unknown) => Frame::Null,
    }
}
