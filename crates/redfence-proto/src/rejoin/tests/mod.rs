//! Complete rejoins, run against the node specification.

mod concurrent;
mod conflicts;
mod copying;
mod quarantine;
mod roster;

use core::time::Duration;

use super::{Command, DEFAULT_CAP, Rejoin, Response, Server, Settings, Survey};
use crate::join::{JoinOutcome, Plan, Start, Step};
use crate::mutant::Mutants;
use crate::{Drift, NodeId, NodeSet, Operation, Owner, Quorum, Reply, Request, Timestamp, Ttl};

const A: Owner = Owner::from_bits(0xA);
const B: Owner = Owner::from_bits(0xB);

fn ttl(millis: u64) -> Ttl {
    Ttl::from_millis(millis).unwrap()
}

fn set(nodes: &[usize]) -> NodeSet {
    nodes.iter().copied().map(NodeId::new).collect()
}

/// The nodes in one client's list, and that client's settings.
#[derive(Clone)]
struct Cluster {
    nodes: Vec<Server>,
    settings: Settings,
    /// The nodes that fail every command.
    down: NodeSet,
    page: usize,
    /// The copy progress and the clock that every probe reports.
    progress: u64,
    time: u64,
    now: Timestamp,
    /// The commands of the latest run.
    log: Vec<(usize, Command)>,
}

impl Cluster {
    fn empty(size: usize) -> Self {
        let plan = Plan {
            epoch: 10,
            longest: ttl(50),
            drift: Drift::NONE,
            floor: 0,
            courtesy: Duration::ZERO,
            start: Start::Always,
            trust_restarts: false,
            mutants: Mutants::NONE,
        };
        let settings = Settings {
            quorum: Quorum::of(size),
            plan,
            cap: DEFAULT_CAP,
            remembered: 0,
            exact_floor: false,
            places: (100..).take(size).collect(),
            previous: 0,
            stragglers: NodeSet::EMPTY,
        };
        let (nodes, down, now) = (vec![Server::default(); size], NodeSet::EMPTY, Timestamp::ORIGIN);
        Self { nodes, settings, down, page: 100, progress: 0, time: 0, now, log: Vec::new() }
    }

    fn voting(size: usize) -> Self {
        let mut cluster = Self::empty(size);
        assert_eq!(cluster.run(), JoinOutcome::Started { floor: 1 });
        cluster
    }

    /// The last node has lost its data, and each other node has a key of `A` with this TTL, unless it is 0.
    fn holding(ttls: &[u64]) -> Self {
        let mut cluster = Self::voting(ttls.len() + 1);
        for (node, &ttl_ms) in cluster.nodes.iter_mut().zip(ttls) {
            node.state.lock = (ttl_ms > 0).then_some((A, ttl_ms));
        }
        cluster.wipe(ttls.len());
        cluster
    }

    fn wipe(&mut self, node: usize) {
        self.nodes[node] = Server::default();
    }

    fn restart_all(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.state.restarted = true);
    }

    fn lock(&self, node: usize) -> Option<(Owner, u64)> {
        self.nodes[node].state.lock
    }

    fn epoch(&self, node: usize) -> Option<u64> {
        self.nodes[node].state.record.epoch
    }

    fn all_in_one_epoch(&self) -> bool {
        (0..self.nodes.len()).all(|node| self.epoch(node).is_some() && self.epoch(node) == self.epoch(0))
    }

    fn perform(&mut self, node: usize, operation: Operation) -> Reply {
        self.nodes[node].perform(operation, Mutants::NONE).unwrap()
    }

    fn grant(&mut self, node: usize, owner: Owner, ttl_ms: u64) -> Reply {
        self.perform(node, Operation::Request(Request::Acquire { owner, ttl: ttl(ttl_ms), hint: 0 }))
    }

    fn respond(&mut self, node: usize, command: &Command) -> Response {
        if self.down.contains(NodeId::new(node)) {
            return Response::Failed;
        }
        let mut response = self.nodes[node].execute(command, self.page, Mutants::NONE);
        if let Response::Probed(probe) = &mut response {
            (probe.progress, probe.time) = (self.progress, self.time);
        }
        response
    }

    fn survey(&mut self) -> Survey {
        let size = self.nodes.len();
        let probe = |node| match self.respond(node, &Command::Probe) {
            Response::Probed(probe) => Some(probe),
            _ => None,
        };
        let probes = (0..size).map(probe).collect();
        Survey::new(self.settings.clone(), probes)
    }

    /// How often the latest run has begun to read this node's index.
    fn reads(&self, node: usize) -> usize {
        let is_read = |command: &Command| matches!(command, Command::Read { after: None, .. });
        self.log.iter().filter(|(to, command)| *to == node && is_read(command)).count()
    }

    fn only_probed(&self, node: usize) -> bool {
        self.log.iter().all(|(to, command)| *to != node || *command == Command::Probe)
    }

    fn run(&mut self) -> JoinOutcome {
        self.run_with(|_, _, _| {})
    }

    /// One run with a new epoch. `before` is called when a command has been logged, and is about to arrive.
    fn run_with(&mut self, mut before: impl FnMut(&mut Self, usize, &Command)) -> JoinOutcome {
        self.log.clear();
        self.settings.plan.epoch += 1;
        let (mut machine, mut step) = Rejoin::<5>::new(self.settings.clone(), self.now);
        for _ in 0..10_000 {
            step = match step {
                Step::Done(outcome) => return outcome,
                Step::Wait(until) => {
                    let millis = u64::try_from(until.since(self.now).as_millis()).unwrap();
                    self.nodes.iter_mut().for_each(|node| node.advance(millis));
                    self.now = until;
                    machine.wake(until).unwrap()
                }
                Step::Ask(nodes) => {
                    let commands: Vec<_> = nodes.iter().map(|node| (node, machine.command(node))).collect();
                    let mut next = None;
                    for (node, command) in commands {
                        assert_eq!(next, None, "a step before the last response");
                        self.log.push((node.index(), command.clone()));
                        before(self, node.index(), &command);
                        next = machine.handle(self.now, node, self.respond(node.index(), &command));
                    }
                    next.unwrap()
                }
            };
        }
        panic!("the run does not end: {machine:?}")
    }

    /// Repeats runs as a host does.
    fn settle(&mut self) {
        let is_settled = (0..4).any(|_| self.run() == JoinOutcome::NotNeeded);
        assert!(is_settled, "{:#?}", self.nodes);
    }
}

#[track_caller]
fn assert_admitted(outcome: JoinOutcome, nodes: &[usize]) {
    assert!(matches!(outcome, JoinOutcome::Joined { admitted, .. } if admitted == set(nodes)), "{outcome}");
}
