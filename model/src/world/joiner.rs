//! Somebody who joins nodes: one run of the shipped [`Rejoin`], with connections of its own.

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use redfence_proto::join::{Plan, Start, Step};
use redfence_proto::rejoin::{self, Command, DEFAULT_CAP, Page, Rejoin, Response};
use redfence_proto::{ByNode, NodeId, NodeSet, Quorum, Timestamp, Ttl};
use serde::{Deserialize, Serialize};

use super::canon::mix;
use super::settings::Settings;

/// What tells one joiner from another.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct JoinTask {
    /// The epoch that it draws. Nodes begin in epoch 1.
    pub epoch: u8,
    /// A first start by it begins above this number.
    pub floor: u8,
    /// The nodes in its list, one bit each; 0: all.
    pub list: u8,
}

/// What happens to one joiner, and to what it asks of the nodes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinerAction {
    /// It begins.
    Begin,
    /// Its request arrives at this node, and the answer comes back.
    Ask(u8),
    /// The same, and a copy of the request may arrive at this node once more.
    AskTwice(u8),
    /// It gives up waiting for this node; its request may still arrive.
    GiveUp(u8),
    /// All nodes that it probes or reads answer at one moment. Only where the scenario says so.
    Look,
    /// A request that it has given up, or sent twice, arrives at this node.
    ArriveLate(u8),
    /// It dies; what it has sent may still arrive.
    Die,
}

impl JoinTask {
    /// Draws this epoch.
    pub const fn new(epoch: u8) -> Self {
        Self { epoch, floor: 0, list: 0 }
    }

    /// The nodes in its list, in a world of so many.
    pub fn nodes(self, count: usize) -> impl Iterator<Item = usize> {
        (0..count).filter(move |node| self.list == 0 || self.list >> node & 1 == 1)
    }

    /// The node's place in its list.
    fn id(self, node: usize) -> Option<NodeId> {
        self.nodes(node + 1).position(|listed| listed == node).map(NodeId::new)
    }
}

/// One joiner. Most steps leave it unchanged, so states share it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Joiner<const N: usize>(Arc<Inner<N>>);

#[derive(Clone, PartialEq, Eq, Debug)]
struct Inner<const N: usize> {
    task: JoinTask,
    run: Run<N>,
    /// Requests that have not reached their nodes. Answers arrive at once: a joiner only waits for all
    /// of them, and what it asks next may take any time to arrive.
    calls: [Option<Command>; N],
    /// Requests that it has given up, or sent a second time; they may still arrive, in this order.
    stale: [Vec<Command>; N],
    /// Digests of the rest: of what concerns no node, and of what concerns each.
    digests: (u64, [u64; N]),
}

#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::large_enum_variant, reason = "the joiner is on the heap already")]
enum Run<const N: usize> {
    Idle,
    Working(Rejoin<N>),
    /// It has ended, or died.
    Over,
}

impl<const N: usize> Joiner<N> {
    /// One that has not begun.
    pub fn new(task: JoinTask) -> Self {
        let (calls, stale) = ([const { None }; N], [const { Vec::new() }; N]);
        let mut inner = Inner { task, run: Run::Idle, calls, stale, digests: (0, [0; N]) };
        inner.digest();
        Self(Arc::new(inner))
    }

    /// What tells it from others.
    pub fn task(&self) -> JoinTask {
        self.0.task
    }

    /// Whether it has begun.
    pub fn has_begun(&self) -> bool {
        !matches!(self.0.run, Run::Idle)
    }

    /// Whether it has ended or died.
    pub fn has_ended(&self) -> bool {
        matches!(self.0.run, Run::Over)
    }

    /// Whether nothing comes of it any more.
    pub fn is_over(&self) -> bool {
        self.has_ended() && !self.has_stale()
    }

    /// Whether a request that it has given up, or sent twice, may still arrive.
    pub fn has_stale(&self) -> bool {
        self.0.stale.iter().any(|stale| !stale.is_empty())
    }

    /// Whether it is probing nodes.
    pub fn is_looking(&self) -> bool {
        self.calls().any(|call| matches!(call, Command::Probe))
    }

    /// Whether it is reading the nodes' entries.
    pub fn is_reading(&self) -> bool {
        self.calls().any(|call| matches!(call, Command::Read { .. }))
    }

    /// All requests that have not reached their nodes.
    pub fn calls(&self) -> impl Iterator<Item = &Command> {
        self.0.calls.iter().flatten()
    }

    /// What it asks of a node.
    pub fn call(&self, node: usize) -> Option<&Command> {
        self.0.calls[node].as_ref()
    }

    /// The first request given up or sent twice, on its way.
    pub fn stale(&self, node: usize) -> Option<&Command> {
        self.0.stale[node].first()
    }

    /// Whether another request can be given up or sent twice.
    pub(crate) fn has_room(&self, node: usize) -> bool {
        self.0.stale[node].len() < 2
    }

    /// Probes every node in its list.
    pub(crate) fn begin(&mut self, settings: &Settings) {
        let (config, task) = (settings.config(), self.task());
        let plan = Plan {
            epoch: u64::from(task.epoch),
            longest: config.ttl,
            drift: config.drift,
            floor: u64::from(task.floor),
            courtesy: Duration::ZERO,
            start: Start::Always,
            trust_restarts: settings.trusted,
            mutants: settings.mutants,
        };
        let run = rejoin::Settings {
            quorum: Quorum::of(task.nodes(N).count()),
            plan,
            cap: Ttl::from_millis(settings.cap.into()).unwrap_or(DEFAULT_CAP),
            remembered: if settings.total_loss { config.ttl.as_millis() } else { 0 },
            exact_floor: false,
            places: task.nodes(N).filter(|_| settings.roster).map(|node| node as u64 + 1).collect(),
            previous: 0,
            stragglers: NodeSet::EMPTY,
        };
        let (rejoin, step) = Rejoin::new(run, Timestamp::ORIGIN);
        self.change(|inner| {
            inner.run = Run::Working(rejoin);
            inner.obey(step);
        });
    }

    /// Dies; what it has sent may still arrive.
    pub(crate) fn die(&mut self) {
        self.change(|inner| {
            for node in 0..N {
                if inner.stale[node].len() < 2 {
                    inner.repeat(node);
                }
            }
            inner.end();
        });
    }

    /// Takes one node's response.
    pub(crate) fn hear(&mut self, settings: &Settings, node: usize, response: Response) {
        self.change(|inner| {
            inner.hear(node, response);
            if settings.abstracts_copies() {
                inner.pass_copy();
            }
        });
    }

    /// Its request is on its way still, but it waits no longer.
    pub(super) fn give_up(&mut self, settings: &Settings, node: usize) {
        self.repeat(node);
        self.hear(settings, node, Response::Failed);
    }

    /// A copy of its request may arrive later.
    pub(crate) fn repeat(&mut self, node: usize) {
        self.change(|inner| inner.repeat(node));
    }

    /// The first request given up or sent twice arrives.
    pub(crate) fn take_stale(&mut self, node: usize) -> Option<Command> {
        self.stale(node)?;
        Some(self.change(|inner| inner.stale[node].remove(0)))
    }

    /// The node's server has ended, and its connections with it.
    pub(super) fn disconnect(&mut self, settings: &Settings, node: usize) {
        while self.take_stale(node).is_some() {}
        if self.call(node).is_some() {
            self.hear(settings, node, Response::Failed);
        }
    }

    fn change<T>(&mut self, change: impl FnOnce(&mut Inner<N>) -> T) -> T {
        let inner = Arc::make_mut(&mut self.0);
        let result = change(inner);
        inner.digest();
        result
    }
}

impl<const N: usize> Inner<N> {
    fn hear(&mut self, node: usize, response: Response) {
        self.calls[node] = None;
        let (Run::Working(rejoin), Some(id)) = (&mut self.run, self.task.id(node)) else { return };
        if let Some(step) = rejoin.handle(Timestamp::ORIGIN, id, response) {
            self.obey(step);
        }
    }

    fn obey(&mut self, step: Step) {
        // A run waits only before it has changed anything, which is the same as beginning later.
        let (Step::Ask(nodes), Run::Working(rejoin)) = (step, &self.run) else { return self.end() };
        self.calls = std::array::from_fn(|node| {
            self.task.id(node).filter(|id| nodes.contains(*id)).map(|id| rejoin.command(id))
        });
    }

    /// Lets the copy succeed at once, without entries; see [`Settings::abstracts_copies`].
    fn pass_copy(&mut self) {
        let response = |(node, call): (usize, &Option<Command>)| match call {
            Some(Command::Read { .. }) => Some((node, Response::Page(Page::default()))),
            Some(Command::Write { .. }) => Some((node, Response::Written)),
            _ => None,
        };
        while let Some((node, response)) = self.calls.iter().enumerate().find_map(response) {
            self.hear(node, response);
        }
    }

    /// A late probe or read changes nothing.
    fn repeat(&mut self, node: usize) {
        let writes = |call: &&Command| matches!(call, Command::Join { .. } | Command::Write { .. });
        self.stale[node].extend(self.calls[node].as_ref().filter(writes).cloned());
    }

    fn end(&mut self) {
        (self.run, self.calls) = (Run::Over, [const { None }; N]);
    }

    fn digest(&mut self) {
        let shared = mix(|h| {
            (self.task, std::mem::discriminant(&self.run)).hash(h);
            if let Run::Working(rejoin) = &self.run {
                rejoin.hash_shared(h);
            }
        });
        let of_node = |node: usize| {
            mix(|h| {
                self.stale[node].hash(h);
                if let (Run::Working(rejoin), Some(id)) = (&self.run, self.task.id(node)) {
                    rejoin.hash_node(id, h);
                }
            })
        };
        self.digests = (shared, std::array::from_fn(of_node));
    }
}

impl<const N: usize> ByNode for Joiner<N> {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0.digests.0);
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        state.write_u64(self.0.digests.1[node.index()]);
    }
}
