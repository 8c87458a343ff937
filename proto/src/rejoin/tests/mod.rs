//! Complete rejoins, run against the node specification.

mod concurrent;
mod conflicts;
mod copying;
mod counters;
mod pump;
mod quarantine;
mod roster;

use std::assert_matches;

use core::time::Duration;

use super::{Command, DEFAULT_CAP, History, Response, Server, Settings, Survey};
use crate as proto;
use crate::mutant::Mutants;
use crate::redlock::{Operation, Reply};
use crate::rejoin::{JoinOutcome, Start, Step};
use crate::{NodeId, NodeSet, Owner, Request, Timestamp, Ttl};
use pump::Pump;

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
    /// The nodes that have lost their vote without a restart. Each run learns of them.
    same_process: NodeSet,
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
        let settings = pump::settings(size, 10);
        let (nodes, down, now) = (vec![Server::default(); size], NodeSet::EMPTY, Timestamp::ORIGIN);
        let same_process = NodeSet::EMPTY;
        Self { nodes, settings, down, same_process, page: 100, progress: 0, time: 0, now, log: Vec::new() }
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

    /// Changes a node's replication ID, as attaching a replica does.
    fn lose_vote(&mut self, node: usize) {
        self.nodes[node].state.restarted = true;
        self.same_process.insert(NodeId::new(node));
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
        self.nodes[node].apply(operation, Mutants::NONE).unwrap()
    }

    fn grant(&mut self, node: usize, owner: Owner, ttl_ms: u64) -> Reply {
        self.perform(node, Operation::Acquire { owner, ttl: ttl(ttl_ms), hint: 0 })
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
        let mut pump = Pump::<5>::new(self.settings.clone(), self.now);
        for _ in 0..10_000 {
            // An admission ends the record of a lost vote.
            let votes = |node: &Server| node.state.record.epoch.is_some() && !node.state.restarted;
            self.same_process =
                self.same_process.iter().filter(|node| !votes(&self.nodes[node.index()])).collect();
            for (node, _) in pump.commands().into_iter().filter(|(_, command)| *command == Command::Probe) {
                let same_process = self.same_process.contains(node);
                pump.rejoin.learn(node, History { lineage: None, same_process });
            }
            match pump.step {
                Step::Done(outcome) => return outcome,
                Step::Wait(_) => {
                    let millis = pump.wake();
                    self.nodes.iter_mut().for_each(|node| node.advance(millis));
                    self.now = pump.now;
                }
                Step::Ask(_) => pump.exchange(|node, command| {
                    self.log.push((node, command.clone()));
                    before(self, node, command);
                    self.respond(node, command)
                }),
            }
        }
        panic!("the run does not end: {:?}", pump.rejoin)
    }

    /// Repeats runs as a host does.
    fn settle(&mut self) {
        let is_settled = (0..4).any(|_| self.run() == JoinOutcome::NotNeeded);
        assert!(is_settled, "{:#?}", self.nodes);
    }
}

#[track_caller]
fn assert_admitted(outcome: JoinOutcome, nodes: &[usize]) {
    assert_matches!(outcome, JoinOutcome::Joined { admitted, .. } if admitted == set(nodes));
}
