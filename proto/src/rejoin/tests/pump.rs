//! Drives one rejoin for a test, which supplies the nodes, the order of messages and the checks.
//!
//! The property, trace and refinement tests include this file by its path. The including module names the
//! protocol crate `proto`.

#![allow(dead_code, reason = "each test program uses a part")]

use core::time::Duration;

use super::proto::mutant::Mutants;
use super::proto::rejoin::{Command, DEFAULT_CAP, Plan, Rejoin, Response, Settings, Start, Step};
use super::proto::{Drift, NodeId, NodeSet, Quorum, Timestamp, Ttl};

/// The settings of a rejoin that may always bootstrap, and never waits for another.
pub(crate) fn settings(nodes: usize, epoch: u64) -> Settings {
    let plan = Plan {
        epoch,
        longest: Ttl::from_millis(50).expect("a TTL"),
        drift: Drift::NONE,
        floor: 0,
        courtesy: Duration::ZERO,
        start: Start::Always,
        trust_restarts: false,
        mutants: Mutants::NONE,
    };
    Settings {
        quorum: Quorum::of(nodes),
        plan,
        cap: DEFAULT_CAP,
        remembered: 0,
        exact_floor: false,
        places: (100..).take(nodes).collect(),
        previous: 0,
        stragglers: NodeSet::EMPTY,
    }
}

/// A rejoin with its clock and its latest step.
pub(crate) struct Pump<const MAX: usize> {
    pub(crate) rejoin: Rejoin<MAX>,
    pub(crate) now: Timestamp,
    pub(crate) step: Step,
}

impl<const MAX: usize> Pump<MAX> {
    pub(crate) fn new(settings: Settings, now: Timestamp) -> Self {
        let (rejoin, step) = Rejoin::new(settings, now);
        Self { rejoin, now, step }
    }

    /// The commands of the latest step. Call it before passing any response to them.
    pub(crate) fn commands(&self) -> Vec<(NodeId, Command)> {
        let Step::Ask(nodes) = self.step else { return Vec::new() };
        nodes.iter().map(|node| (node, self.rejoin.command(node))).collect()
    }

    /// Passes one response, and returns whether the rejoin took a new step.
    pub(crate) fn receive(&mut self, node: NodeId, response: Response) -> bool {
        let next = self.rejoin.handle(self.now, node, response);
        self.step = next.unwrap_or(self.step);
        next.is_some()
    }

    /// Ends a pause, which starts a new step. Returns the milliseconds by which the clock advanced.
    pub(crate) fn wake(&mut self) -> u64 {
        let Step::Wait(until) = self.step else { panic!("no pause to end: {}", self.step) };
        let before = self.now;
        self.now = before.max(until);
        self.step = self.rejoin.wake(self.now).expect("a step after the pause");
        (self.now.as_micros() - before.as_micros()) / 1_000
    }

    /// Answers all commands of the latest step, in order and without delay.
    pub(crate) fn exchange(&mut self, mut respond: impl FnMut(usize, &Command) -> Response) {
        let mut has_stepped = false;
        for (node, command) in self.commands() {
            assert!(!has_stepped, "a step before the last response");
            has_stepped = self.receive(node, respond(node.index(), &command));
        }
        assert!(has_stepped, "no step after the last response");
    }
}
