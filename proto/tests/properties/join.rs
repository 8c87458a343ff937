//! Several rejoins at once, in any order of events, with restarts and losses between.

use std::time::Duration;

use proptest::prelude::*;
use redfence_proto::mutant::Mutants;
use redfence_proto::node::{NodeState, apply};
use redfence_proto::redlock::Operation;
use redfence_proto::rejoin::node::Node;
use redfence_proto::rejoin::{Command, JoinOutcome, Plan, Response, Start, Step};
use redfence_proto::{NodeId, Owner, Request, Timestamp, Ttl};

use super::pump::{Pump, settings};

/// The floor of every plan. It lies among the nodes' initial counters.
const FLOOR: u64 = 3;

/// One rejoin, and its messages in flight.
struct Runner {
    pump: Pump<5>,
    requests: Vec<(NodeId, Command)>,
    responses: Vec<(NodeId, Response)>,
    raised: bool,
}

impl Runner {
    fn new(nodes: usize, epoch: u64, courtesy: Duration, start: Start) -> Self {
        let mut settings = settings(nodes, epoch);
        settings.plan = Plan { floor: FLOOR, courtesy, start, ..settings.plan };
        let pump = Pump::new(settings, Timestamp::ORIGIN);
        let mut runner = Self { pump, requests: Vec::new(), responses: Vec::new(), raised: false };
        runner.send_commands();
        runner
    }

    fn send_commands(&mut self) {
        for (node, command) in self.pump.commands() {
            let claims =
                matches!(command, Command::Probe | Command::Join { request: Request::Claim { .. }, .. });
            assert!(!(claims && self.raised), "{command:?} after a raise");
            self.raised |= matches!(command, Command::Join { request: Request::Raise { .. }, .. });
            self.requests.push((node, command));
        }
    }

    /// Delivers the message that `pick` selects, or ends a pause. With `lost`, the node's response is lost.
    fn step(&mut self, nodes: &mut [Node], pick: usize, lost: bool) {
        if !self.requests.is_empty() && (self.responses.is_empty() || pick.is_multiple_of(2)) {
            let (node, command) = self.requests.remove(pick % self.requests.len());
            let response = nodes[node.index()].execute(&command, 2, Mutants::NONE);
            self.responses.push((node, if lost { Response::Failed } else { response }));
        } else if !self.responses.is_empty() {
            let (node, response) = self.responses.remove(pick % self.responses.len());
            if self.pump.receive(node, response) {
                self.send_commands();
            }
        } else if let Step::Wait(_) = self.pump.step {
            let millis = self.pump.wake();
            nodes.iter_mut().for_each(|node| node.advance(millis));
            self.send_commands();
        }
    }
}

/// What happens to a node while runs are under way.
#[derive(Clone, Copy, Debug)]
enum NodeEvent {
    Wipe(usize),
    Restart(usize),
    Grant(usize),
}

fn node_events() -> impl Strategy<Value = NodeEvent> {
    prop_oneof![
        1 => (0usize..5).prop_map(NodeEvent::Wipe),
        2 => (0usize..5).prop_map(NodeEvent::Restart),
        4 => (0usize..5).prop_map(NodeEvent::Grant),
    ]
}

impl NodeEvent {
    fn apply(self, nodes: &mut [Node]) {
        let (Self::Wipe(node) | Self::Restart(node) | Self::Grant(node)) = self;
        let Some(node) = nodes.get_mut(node) else { return };
        match self {
            Self::Wipe(_) => *node = Node::default(),
            Self::Restart(_) => node.state.restarted = true,
            Self::Grant(_) => {
                node.state.expire();
                let (owner, ttl) = (Owner::from_bits(0xA), Ttl::from_millis(900).expect("a TTL"));
                let _ = apply(node, Operation::Acquire { owner, ttl, hint: 0 }, Mutants::NONE);
            }
        }
    }
}

fn nodes() -> impl Strategy<Value = Vec<Node>> {
    let node = prop_oneof![
        2 => Just(NodeState::default()),
        1 => (0u64..9).prop_map(|floor| NodeState { restarted: true, ..NodeState::member(1, floor) }),
        4 => (1u64..3, 0u64..9).prop_map(|(epoch, floor)| NodeState::member(epoch, floor)),
    ];
    prop::collection::vec(node.prop_map(Node::new), 1..=5)
}

/// Which rejoin acts, which message is delivered, whether its response is lost, and any event at a node.
type Choice = (usize, usize, bool, Option<NodeEvent>);

fn choices() -> impl Strategy<Value = Vec<Choice>> {
    let lost = prop::bool::weighted(0.05);
    let choice = (0usize..3, 0usize..60, lost, prop::option::weighted(0.04, node_events()));
    prop::collection::vec(choice, 0..200)
}

/// Runs one rejoin to its end, without faults or other rejoins.
fn run_alone(nodes: &mut [Node], epoch: u64, start: Start) -> JoinOutcome {
    let mut runner = Runner::new(nodes.len(), epoch, Duration::from_millis(1), start);
    for pick in 0..10_000 {
        if let Step::Done(outcome) = runner.pump.step {
            return outcome;
        }
        runner.step(nodes, pick, false);
    }
    panic!("a run that works alone does not end: {:?}", runner.pump.rejoin)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3_000, ..ProptestConfig::default() })]

    #[test]
    fn a_later_rejoin_repairs_any_state_that_concurrent_ones_leave(mut nodes in nodes(), choices in choices()) {
        let mut runners: Vec<_> =
            (0..3).map(|run| Runner::new(nodes.len(), 10 + run, Duration::ZERO, Start::Always)).collect();
        for (run, pick, lost, event) in choices {
            event.into_iter().for_each(|event| event.apply(&mut nodes));
            runners[run].step(&mut nodes, pick, lost);
        }
        let mut outcome = run_alone(&mut nodes, 20, Start::Always);
        for epoch in 21..24 {
            if outcome == JoinOutcome::NotNeeded {
                break;
            }
            outcome = run_alone(&mut nodes, epoch, Start::Always);
        }
        prop_assert_eq!(outcome, JoinOutcome::NotNeeded);
        let epoch = nodes[0].state.record.epoch;
        prop_assert!(epoch.is_some() && nodes.iter().all(|node| node.state.record.epoch == epoch), "{:?}", nodes);
    }

    /// Nodes that were never used have lost nothing, so their bootstrap needs no operator's consent.
    #[test]
    fn an_interrupted_first_bootstrap_needs_no_operator(size in 1usize..=5, choices in choices()) {
        let mut nodes = vec![Node::default(); size];
        let start = Start::UnlessLost;
        let mut runners: Vec<_> = (0..3).map(|run| Runner::new(size, 10 + run, Duration::ZERO, start)).collect();
        for (run, pick, lost, _) in choices {
            runners[run].step(&mut nodes, pick, lost);
        }
        for runner in &runners {
            prop_assert!(!matches!(runner.pump.step, Step::Done(JoinOutcome::CountersLost { .. })), "{:?}", nodes);
        }
        let outcome = run_alone(&mut nodes, 20, start);
        prop_assert!(outcome.is_settled(), "{} at {:?}", outcome, nodes);
    }

    /// An undisturbed rejoin admits non-voting nodes above every voter's counters.
    #[test]
    fn an_admitted_node_starts_above_every_counter(mut nodes in nodes()) {
        let before: Vec<_> = nodes.iter().map(|node| node.state).collect();
        let is_non_voting = |node: &NodeState| node.restarted || node.record.epoch.is_none();
        let known = before.iter().filter(|node| !is_non_voting(node)).filter_map(|node| node.record.high).max();
        if let JoinOutcome::Joined { floor, .. } | JoinOutcome::Started { floor } = run_alone(&mut nodes, 20, Start::Always) {
            for (_, Node { state: node, .. }) in before.iter().zip(&nodes).filter(|(before, _)| is_non_voting(before)) {
                prop_assert!(node.counter == floor && known.is_none_or(|known| floor > known), "{}", node);
            }
        }
    }
}
