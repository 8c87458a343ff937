//! Replays known dangerous schedules on the shipped code. Every step must be enabled, and only the last may
//! violate token order.

use redfence_model::world::{
    Action, Faults, Hint, JoinTask, JoinerAction, Property, Reduction, Rejoin, Settings, Signer, State,
    Workload, World,
};
use redfence_proto::mutant::Mutants;
use redfence_proto::rejoin::Command;

const TOKENS: Settings = Settings {
    workload: Workload::Nothing,
    reduction: Reduction::LoseReleases,
    release: false,
    abandon: false,
    hint: Hint::None,
    ..Settings::BASIC
};

const ONE_JOINER: &[JoinTask] = &[JoinTask::new(2)];
const TWO_JOINERS: &[JoinTask] = &[JoinTask::new(2), JoinTask::new(3)];

const A: u8 = 0;
const B: u8 = 1;

/// A run that a test drives step by step.
struct ScriptedRun<const N: usize> {
    world: World<N, 2>,
    state: State<N, 2>,
}

impl<const N: usize> ScriptedRun<N> {
    fn new(settings: Settings) -> Self {
        let world = World::new(settings);
        let state = world.start();
        Self { world, state }
    }

    /// Starts a run with the named mutant.
    fn mutated(mutant: &str, settings: Settings) -> Self {
        Self::new(Settings { mutants: Mutants::named(mutant).expect("a mutant"), ..settings })
    }

    fn step(&mut self, action: Action) -> &mut Self {
        let mut enabled = Vec::new();
        self.world.enabled(&self.state, &mut enabled);
        assert!(enabled.contains(&action), "{action:?} is not possible here: {enabled:?}");
        assert!(self.has_token_order(), "token order was violated before {action:?}");
        self.state = self.world.step(&self.state, action);
        self
    }

    fn begin(&mut self, client: u8) -> &mut Self {
        self.step(Action::Begin { client, hint: 0, slow: 0 })
    }

    /// The node executes the client's request. The reply stays in flight.
    fn execute(&mut self, client: u8, node: u8) -> &mut Self {
        match self.state.nodes[usize::from(node)].signer {
            Signer::ANYBODY => self.step(Action::ExecuteEnded { client, node }),
            _ => self.step(Action::Execute { client, node, early: 0 }),
        }
    }

    fn deliver(&mut self, client: u8, node: u8) -> &mut Self {
        self.step(Action::Deliver { client, node })
    }

    /// Executes a grant, asserts the node's counter, and delivers the reply.
    fn grant(&mut self, node: u8, client: u8, counter: u8) -> &mut Self {
        self.execute(client, node);
        assert_eq!(self.state.nodes[usize::from(node)].counter, counter, "node {node}");
        self.deliver(client, node)
    }

    fn expire(&mut self, node: u8) -> &mut Self {
        self.step(Action::Expire(node))
    }

    /// Starts the joiner, and probes every node.
    fn begin_join(&mut self, joiner: u8) -> &mut Self {
        self.step(Action::Joiner(joiner, JoinerAction::Begin)).probe_all(joiner)
    }

    fn probe_all(&mut self, joiner: u8) -> &mut Self {
        let nodes: Vec<u8> = (0u8..).take(N).collect();
        self.deliver_commands(joiner, &nodes)
    }

    /// Delivers the joiner's requests to these nodes in order. Any copying of leases runs to completion.
    fn deliver_commands(&mut self, joiner: u8, nodes: &[u8]) -> &mut Self {
        nodes.iter().for_each(|&node| {
            self.step(Action::Joiner(joiner, JoinerAction::Ask(node)));
            while let Some(node) = self.node_with_copy_command(joiner) {
                self.step(Action::Joiner(joiner, JoinerAction::Ask(node)));
            }
        });
        self
    }

    fn node_with_copy_command(&self, joiner: u8) -> Option<u8> {
        let joiner = &self.state.joiners[usize::from(joiner)];
        let copies = |call| matches!(call, Some(&Command::Read { .. } | &Command::Write { .. }));
        (0u8..).take(N).find(|node| copies(joiner.call(usize::from(*node))))
    }

    fn has_token_order(&self) -> bool {
        Property::TokenOrder.is_true(self.world.settings(), &self.state)
    }

    fn epochs(&self) -> [u8; N] {
        self.state.nodes.map(|node| node.epoch)
    }

    fn token(&self, client: u8) -> u8 {
        self.state.clients[usize::from(client)].token
    }

    /// Asserts that A and B have these tokens, and that token order is violated.
    fn assert_violation(&self, tokens: [u8; 2]) {
        assert_eq!([self.token(A), self.token(B)], tokens);
        assert!(!self.has_token_order(), "token order holds: {:?}", self.state);
    }
}

fn faults(faults: Faults) -> Settings {
    Settings { faults, ..TOKENS }
}

#[test]
fn the_largest_counter_repeats_a_token_without_write_back() {
    let mut run = ScriptedRun::<3>::mutated("no-write-back", TOKENS);
    run.begin(A).grant(0, A, 1).expire(0).begin(B).grant(0, B, 2).execute(B, 1).expire(1).grant(1, A, 2);
    assert_eq!(run.token(A), 2);
    run.deliver(B, 1).assert_violation([2, 2]);
}

#[test]
fn a_wiped_node_that_votes_repeats_a_token() {
    let settings = faults(Faults { wipe: 1, ..Faults::NONE });
    let mut run = ScriptedRun::<3>::new(Settings { rejoin: Rejoin::AsIfNew, ..settings });
    run.begin(A).grant(0, A, 1).step(Action::Wipe(0)).grant(1, A, 1);
    run.begin(B).grant(0, B, 1).grant(2, B, 1).assert_violation([1, 1]);
}

/// A wiped node rejoins, and a client then tries to win with that node's earlier vote.
fn a_node_that_joins(mutant: Option<&str>) -> ScriptedRun<3> {
    let settings = faults(Faults { wipe: 1, ..Faults::NONE });
    let settings = Settings { joiners: ONE_JOINER, counters: [1, 0, 0, 0, 0], ..settings };
    let mutants = mutant.map_or(Mutants::NONE, |name| Mutants::named(name).expect("a mutant"));
    let mut run = ScriptedRun::<3>::new(Settings { mutants, ..settings });
    run.begin(A).grant(0, A, 2).step(Action::Wipe(0));
    run.begin_join(0).deliver_commands(0, &[0]).probe_all(0).deliver_commands(0, &[1, 2, 0]);
    run.grant(1, A, 1).execute(A, 1).deliver(A, 1);
    run
}

#[test]
fn a_node_that_joins_without_a_new_epoch_repeats_a_token() {
    let mut run = a_node_that_joins(Some("raise-keeps-epoch"));
    assert_eq!(run.token(A), 2);
    run.begin(B).grant(0, B, 2).grant(2, B, 1).execute(B, 2).deliver(B, 2).assert_violation([2, 2]);
}

#[test]
fn a_node_that_joins_with_a_new_epoch_keeps_token_order() {
    let mut run = a_node_that_joins(None);
    assert_eq!(run.token(A), 0, "votes of two epochs are no quorum");
    run.begin(B).grant(0, B, 2).grant(2, B, 1).execute(B, 2).deliver(B, 2);
    assert_eq!(run.token(B), 2);
    assert!(run.has_token_order());
}

#[test]
fn a_counter_above_the_requested_one_is_no_confirmation() {
    let mut run = ScriptedRun::<3>::mutated("larger-confirms", TOKENS);
    run.begin(A).execute(A, 0).expire(0).grant(1, A, 1).begin(B).grant(0, B, 2).execute(B, 2).expire(2);
    // A sends a confirm of counter 2.
    run.grant(2, A, 2).execute(A, 1).expire(1).deliver(A, 1);
    assert_eq!(run.token(A), 2);
    // B sends a confirm of counter 2, and then receives a vote for 3.
    run.deliver(B, 2).grant(1, B, 3).assert_violation([2, 2]);
}

/// Of two concurrent joins on five nodes, the one with the smaller epoch ends while the other is half done.
#[test]
fn two_joiners_at_once_on_five_nodes_keep_the_order() {
    let settings = Settings {
        nodes: 5,
        counters: [2, 0, 0, 0, 0],
        joiners: TWO_JOINERS,
        ..faults(Faults { wipe: 3, ..Faults::NONE })
    };
    let mut run = ScriptedRun::<5>::new(settings);
    let slow = 1;
    let quick = 0;
    run.step(Action::Wipe(4)).begin_join(slow).deliver_commands(slow, &[4]).probe_all(slow);
    run.step(Action::Wipe(4)).deliver_commands(slow, &[0]).begin(A).grant(0, A, 3).step(Action::Wipe(0));
    run.begin_join(quick)
        .deliver_commands(quick, &[0, 4])
        .probe_all(quick)
        .deliver_commands(quick, &[1, 2, 3, 0, 4]);
    assert_eq!(run.epochs(), [2; 5]);
    // The slow joiner's raises name an epoch that these nodes have left.
    run.deliver_commands(slow, &[1, 2, 3]);
    assert_eq!(run.epochs(), [2; 5]);
    run.grant(1, A, 1).grant(2, A, 1);
    assert_eq!(run.token(A), 0, "votes of two epochs are no quorum");
    run.begin(B).grant(0, B, 2).grant(3, B, 1).grant(4, B, 2);
    run.execute(B, 3).deliver(B, 3);
    assert_eq!(run.token(B), 2);
    assert!(run.has_token_order());
}

/// A raise arrives at node 2 after that node has rejoined. Node 1 has voted for A in the epoch of the raise,
/// and then lost its data.
fn a_late_raise(mutant: Option<&str>) -> ScriptedRun<3> {
    let mutants = mutant.map_or(Mutants::NONE, |name| Mutants::named(name).expect("a mutant"));
    let settings = Settings {
        counters: [0, 1, 0, 0, 0],
        joiners: TWO_JOINERS,
        mutants,
        ..faults(Faults { restart: 1, wipe: 1, ..Faults::NONE })
    };
    let mut run = ScriptedRun::<3>::new(settings);
    let late = 0;
    let other = 1;
    run.step(Action::Restart(0))
        .begin_join(late)
        .deliver_commands(late, &[0])
        .probe_all(late)
        .deliver_commands(late, &[1]);
    run.begin(A).grant(1, A, 2).step(Action::Wipe(1));
    // Too few nodes vote, so node 2 also leaves its epoch, and all bootstrap above their counters.
    run.begin_join(other)
        .probe_all(other)
        .deliver_commands(other, &[2])
        .deliver_commands(other, &[0, 1, 2])
        .probe_all(other)
        .deliver_commands(other, &[1])
        .deliver_commands(other, &[0, 1, 2]);
    assert_eq!(run.epochs(), [3; 3]);
    run.deliver_commands(late, &[2]);
    if mutant == Some("look-after-raise") {
        run.deliver_commands(late, &[2]);
    }
    run
}

#[test]
fn a_raise_that_comes_late_is_refused() {
    let run = a_late_raise(None);
    assert_eq!(run.epochs(), [3; 3], "the node has left the epoch that the raise names");
}

#[test]
fn a_late_raise_that_names_no_epoch_repeats_a_token() {
    for mutant in ["raise-any-epoch", "look-after-raise"] {
        let mut run = a_late_raise(Some(mutant));
        assert_eq!(run.epochs(), [3, 3, 2], "{mutant}");
        run.grant(2, A, 2);
        assert_eq!(run.token(A), 2, "{mutant}");
        run.begin(B).grant(0, B, 2).grant(1, B, 2).assert_violation([2, 2]);
    }
}

/// A duplicate raise arrives after its node was wiped and readmitted by another join.
#[test]
fn a_raise_that_arrives_again_after_a_wipe_is_refused() {
    let settings = Settings {
        nodes: 5,
        joiners: TWO_JOINERS,
        ..faults(Faults { wipe: 2, joiner_repeat: 1, ..Faults::NONE })
    };
    let mut run = ScriptedRun::<5>::new(settings);
    let one = 1;
    let other = 0;
    run.step(Action::Wipe(4)).begin_join(one).deliver_commands(one, &[4]).probe_all(one);
    run.step(Action::Joiner(one, JoinerAction::AskTwice(0)));
    assert_eq!(run.epochs(), [3, 1, 1, 1, 0]);
    run.begin(A).grant(0, A, 1).step(Action::Wipe(0));
    run.begin_join(other)
        .deliver_commands(other, &[0, 4])
        .probe_all(other)
        .deliver_commands(other, &[1, 2, 3, 0, 4]);
    run.step(Action::Joiner(one, JoinerAction::ArriveLate(0)));
    assert_eq!(run.epochs(), [2; 5], "the node has left the epoch that the raise names");
}

/// Two clients bootstrap, and the claims of the second arrive late.
#[test]
fn a_bootstrap_that_arrives_after_its_node_was_wiped_is_harmless() {
    let wipe = faults(Faults { wipe: 1, ..Faults::NONE });
    let mut run = ScriptedRun::<3>::new(Settings { fresh: true, joiners: TWO_JOINERS, ..wipe });
    let first = 0;
    let late = 1;
    run.begin_join(first).begin_join(late).deliver_commands(first, &[0, 1, 2]).probe_all(first);
    run.deliver_commands(first, &[0, 1, 2]).deliver_commands(first, &[0, 1, 2]);
    run.begin(A).grant(0, A, 2).step(Action::Wipe(0)).deliver_commands(late, &[0, 1, 2]);
    assert_eq!(run.epochs(), [0, 2, 2], "it needs every node, and has one");
    assert!(run.state.joiners[usize::from(late)].has_ended());
    run.grant(1, A, 2);
    assert_eq!(run.token(A), 2);
    run.begin(B).execute(B, 0).deliver(B, 0).grant(2, B, 2);
    assert_eq!(run.token(B), 0);
    assert!(run.has_token_order());
}

/// A node falls back to what was saved when it was claimed, and the admission arrives once more.
fn a_claim_and_an_old_copy(mutant: Option<&str>) -> ScriptedRun<3> {
    let mutants = mutant.map_or(Mutants::NONE, |name| Mutants::named(name).expect("a mutant"));
    let settings = Settings {
        counters: [1, 0, 0, 0, 0],
        joiners: ONE_JOINER,
        // Requests survive the restart, as through a proxy.
        reduction: Reduction::PartialOrder,
        mutants,
        ..faults(Faults { wipe: 1, rollback: 1, joiner_repeat: 1, ..Faults::NONE })
    };
    let mut run = ScriptedRun::<3>::new(settings);
    run.step(Action::Wipe(0)).begin_join(0).deliver_commands(0, &[0]).probe_all(0).step(Action::Save(0));
    run.deliver_commands(0, &[1, 2]).step(Action::Joiner(0, JoinerAction::AskTwice(0)));
    run.begin(A).execute(A, 0).step(Action::Rollback(0));
    run.step(Action::Joiner(0, JoinerAction::ArriveLate(0)));
    run
}

#[test]
fn a_claim_ends_with_the_incarnation_of_its_server() {
    assert_eq!(a_claim_and_an_old_copy(None).epochs(), [0, 2, 2]);
    let mut run = a_claim_and_an_old_copy(Some("claim-survives-restart"));
    assert_eq!(run.epochs(), [2; 3]);
    let deliver_together = |client, nodes| Action::DeliverTogether { client, nodes, order: 0 };
    run.execute(A, 1).step(deliver_together(A, 0b011)).execute(A, 1).step(deliver_together(A, 0b010));
    assert_eq!(run.token(A), 2);
    run.begin(B)
        .execute(B, 0)
        .execute(B, 2)
        .step(deliver_together(B, 0b101))
        .execute(B, 2)
        .step(deliver_together(B, 0b100));
    run.assert_violation([2, 2]);
}

/// A joiner that began a bootstrap sends a `Forget`, which arrives after all nodes have joined a new epoch.
#[test]
fn a_node_forgets_only_the_epoch_that_was_seen() {
    for (mutant, epochs) in [(None, [3; 3]), (Some("forget-any-epoch"), [3, 3, 0])] {
        let mutants = mutant.map_or(Mutants::NONE, |name| Mutants::named(name).expect("a mutant"));
        let restarts = faults(Faults { restart: 2, ..Faults::NONE });
        let mut run = ScriptedRun::<3>::new(Settings { joiners: TWO_JOINERS, mutants, ..restarts });
        let late = 0;
        let other = 1;
        run.step(Action::Restart(0)).step(Action::Restart(1)).begin_join(late).probe_all(late);
        run.begin_join(other)
            .probe_all(other)
            .deliver_commands(other, &[2])
            .deliver_commands(other, &[0, 1, 2])
            .probe_all(other)
            .deliver_commands(other, &[0, 1, 2]);
        assert_eq!(run.epochs(), [3; 3]);
        run.deliver_commands(late, &[2]);
        assert_eq!(run.epochs(), epochs, "{mutant:?}");
    }
}
