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

const ONE: &[JoinTask] = &[JoinTask::new(2)];
const TWO: &[JoinTask] = &[JoinTask::new(2), JoinTask::new(3)];

const A: u8 = 0;
const B: u8 = 1;

/// A run that a test drives step by step.
struct Tale<const N: usize> {
    world: World<N, 2>,
    state: State<N, 2>,
}

impl<const N: usize> Tale<N> {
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
        assert!(self.holds(), "harm was done before {action:?}");
        self.state = self.world.step(&self.state, action);
        self
    }

    fn starts(&mut self, client: u8) -> &mut Self {
        self.step(Action::Begin { client, hint: 0, slow: 0 })
    }

    /// The node executes the client's request. The reply stays in flight.
    fn does(&mut self, client: u8, node: u8) -> &mut Self {
        match self.state.nodes[usize::from(node)].signer {
            Signer::ANYBODY => self.step(Action::ExecuteEnded { client, node }),
            _ => self.step(Action::Execute { client, node, early: 0 }),
        }
    }

    fn hears(&mut self, client: u8, node: u8) -> &mut Self {
        self.step(Action::Deliver { client, node })
    }

    /// Executes a grant, asserts the node's counter, and delivers the reply.
    fn grants(&mut self, node: u8, client: u8, number: u8) -> &mut Self {
        self.does(client, node);
        assert_eq!(self.state.nodes[usize::from(node)].number, number, "node {node}");
        self.hears(client, node)
    }

    fn ends(&mut self, node: u8) -> &mut Self {
        self.step(Action::Expire(node))
    }

    /// Starts the joiner, and probes every node.
    fn looks(&mut self, joiner: u8) -> &mut Self {
        self.step(Action::Joiner(joiner, JoinerAction::Begin)).looks_again(joiner)
    }

    fn looks_again(&mut self, joiner: u8) -> &mut Self {
        let nodes: Vec<u8> = (0u8..).take(N).collect();
        self.asks(joiner, &nodes)
    }

    /// Delivers the joiner's requests to these nodes in order. Any copying of leases runs to completion.
    fn asks(&mut self, joiner: u8, nodes: &[u8]) -> &mut Self {
        nodes.iter().for_each(|&node| {
            self.step(Action::Joiner(joiner, JoinerAction::Ask(node)));
            while let Some(node) = self.copies_at(joiner) {
                self.step(Action::Joiner(joiner, JoinerAction::Ask(node)));
            }
        });
        self
    }

    fn copies_at(&self, joiner: u8) -> Option<u8> {
        let joiner = &self.state.joiners[usize::from(joiner)];
        let copies = |call| matches!(call, Some(&Command::Read { .. } | &Command::Write { .. }));
        (0u8..).take(N).find(|node| copies(joiner.call(usize::from(*node))))
    }

    fn holds(&self) -> bool {
        Property::TokenOrder.is_true(self.world.settings(), &self.state)
    }

    fn epochs(&self) -> [u8; N] {
        self.state.nodes.map(|node| node.epoch)
    }

    fn token(&self, client: u8) -> u8 {
        self.state.clients[usize::from(client)].token
    }

    /// Asserts that A and B have these tokens, and that token order is violated.
    fn breaks(&self, tokens: [u8; 2]) {
        assert_eq!([self.token(A), self.token(B)], tokens);
        assert!(!self.holds(), "no harm was done: {:?}", self.state);
    }
}

fn faults(faults: Faults) -> Settings {
    Settings { faults, ..TOKENS }
}

#[test]
fn the_largest_of_a_quorum_that_is_not_written_back_repeats() {
    let mut tale = Tale::<3>::mutated("no-write-back", TOKENS);
    tale.starts(A).grants(0, A, 1).ends(0).starts(B).grants(0, B, 2).does(B, 1).ends(1).grants(1, A, 2);
    assert_eq!(tale.token(A), 2);
    tale.hears(B, 1).breaks([2, 2]);
}

#[test]
fn a_wiped_node_that_votes_repeats_a_token() {
    let settings = faults(Faults { wipe: 1, ..Faults::NONE });
    let mut tale = Tale::<3>::new(Settings { rejoin: Rejoin::AsIfNew, ..settings });
    tale.starts(A).grants(0, A, 1).step(Action::Wipe(0)).grants(1, A, 1);
    tale.starts(B).grants(0, B, 1).grants(2, B, 1).breaks([1, 1]);
}

/// A wiped node rejoins, and a client then tries to win with that node's earlier vote.
fn a_node_that_joins(mutant: Option<&str>) -> Tale<3> {
    let settings = faults(Faults { wipe: 1, ..Faults::NONE });
    let settings = Settings { joiners: ONE, numbers: [1, 0, 0, 0, 0], ..settings };
    let mutants = mutant.map_or(Mutants::NONE, |name| Mutants::named(name).expect("a mutant"));
    let mut tale = Tale::<3>::new(Settings { mutants, ..settings });
    tale.starts(A).grants(0, A, 2).step(Action::Wipe(0));
    tale.looks(0).asks(0, &[0]).looks_again(0).asks(0, &[1, 2, 0]);
    tale.grants(1, A, 1).does(A, 1).hears(A, 1);
    tale
}

#[test]
fn a_node_that_joins_without_a_new_epoch_repeats_a_token() {
    let mut tale = a_node_that_joins(Some("raise-keeps-epoch"));
    assert_eq!(tale.token(A), 2);
    tale.starts(B).grants(0, B, 2).grants(2, B, 1).does(B, 2).hears(B, 2).breaks([2, 2]);
}

#[test]
fn the_same_with_a_new_epoch_is_harmless() {
    let mut tale = a_node_that_joins(None);
    assert_eq!(tale.token(A), 0, "stands of two epochs are no quorum");
    tale.starts(B).grants(0, B, 2).grants(2, B, 1).does(B, 2).hears(B, 2);
    assert_eq!(tale.token(B), 2);
    assert!(tale.holds());
}

#[test]
fn a_number_above_the_one_asked_for_is_no_confirmation() {
    let mut tale = Tale::<3>::mutated("larger-confirms", TOKENS);
    tale.starts(A).does(A, 0).ends(0).grants(1, A, 1).starts(B).grants(0, B, 2).does(B, 2).ends(2);
    // A sends a confirm of counter 2.
    tale.grants(2, A, 2).does(A, 1).ends(1).hears(A, 1);
    assert_eq!(tale.token(A), 2);
    // B sends a confirm of counter 2, and then receives a vote for 3.
    tale.hears(B, 2).grants(1, B, 3).breaks([2, 2]);
}

/// Of two concurrent joins on five nodes, the one with the smaller epoch ends while the other is half done.
#[test]
fn two_joiners_at_once_on_five_nodes_keep_the_order() {
    let settings = Settings {
        nodes: 5,
        numbers: [2, 0, 0, 0, 0],
        joiners: TWO,
        ..faults(Faults { wipe: 3, ..Faults::NONE })
    };
    let mut tale = Tale::<5>::new(settings);
    let (slow, quick) = (1, 0);
    tale.step(Action::Wipe(4)).looks(slow).asks(slow, &[4]).looks_again(slow);
    tale.step(Action::Wipe(4)).asks(slow, &[0]).starts(A).grants(0, A, 3).step(Action::Wipe(0));
    tale.looks(quick).asks(quick, &[0, 4]).looks_again(quick).asks(quick, &[1, 2, 3, 0, 4]);
    assert_eq!(tale.epochs(), [2; 5]);
    // The slow joiner's raises name an epoch that these nodes have left.
    tale.asks(slow, &[1, 2, 3]);
    assert_eq!(tale.epochs(), [2; 5]);
    tale.grants(1, A, 1).grants(2, A, 1);
    assert_eq!(tale.token(A), 0, "stands of two epochs are no quorum");
    tale.starts(B).grants(0, B, 2).grants(3, B, 1).grants(4, B, 2);
    tale.does(B, 3).hears(B, 3);
    assert_eq!(tale.token(B), 2);
    assert!(tale.holds());
}

/// A raise arrives at node 2 after that node has rejoined. Node 1 has voted for A in the epoch of the raise,
/// and then lost its data.
fn a_late_raise(mutant: Option<&str>) -> Tale<3> {
    let mutants = mutant.map_or(Mutants::NONE, |name| Mutants::named(name).expect("a mutant"));
    let settings = Settings {
        numbers: [0, 1, 0, 0, 0],
        joiners: TWO,
        mutants,
        ..faults(Faults { restart: 1, wipe: 1, ..Faults::NONE })
    };
    let mut tale = Tale::<3>::new(settings);
    let (late, other) = (0, 1);
    tale.step(Action::Restart(0)).looks(late).asks(late, &[0]).looks_again(late).asks(late, &[1]);
    tale.starts(A).grants(1, A, 2).step(Action::Wipe(1));
    // Too few nodes vote, so node 2 also leaves its epoch, and all bootstrap above their counters.
    tale.looks(other)
        .looks_again(other)
        .asks(other, &[2])
        .asks(other, &[0, 1, 2])
        .looks_again(other)
        .asks(other, &[1])
        .asks(other, &[0, 1, 2]);
    assert_eq!(tale.epochs(), [3; 3]);
    tale.asks(late, &[2]);
    if mutant == Some("look-after-raise") {
        tale.asks(late, &[2]);
    }
    tale
}

#[test]
fn a_raise_that_comes_late_is_refused() {
    let tale = a_late_raise(None);
    assert_eq!(tale.epochs(), [3; 3], "the node has left the epoch that the raise names");
}

#[test]
fn a_late_raise_that_names_no_epoch_repeats_a_token() {
    for mutant in ["raise-any-epoch", "look-after-raise"] {
        let mut tale = a_late_raise(Some(mutant));
        assert_eq!(tale.epochs(), [3, 3, 2], "{mutant}");
        tale.grants(2, A, 2);
        assert_eq!(tale.token(A), 2, "{mutant}");
        tale.starts(B).grants(0, B, 2).grants(1, B, 2).breaks([2, 2]);
    }
}

/// A duplicate raise arrives after its node was wiped and readmitted by another join.
#[test]
fn a_raise_that_arrives_again_after_a_wipe_is_refused() {
    let settings =
        Settings { nodes: 5, joiners: TWO, ..faults(Faults { wipe: 2, joiner_repeat: 1, ..Faults::NONE }) };
    let mut tale = Tale::<5>::new(settings);
    let (one, other) = (1, 0);
    tale.step(Action::Wipe(4)).looks(one).asks(one, &[4]).looks_again(one);
    tale.step(Action::Joiner(one, JoinerAction::AskTwice(0)));
    assert_eq!(tale.epochs(), [3, 1, 1, 1, 0]);
    tale.starts(A).grants(0, A, 1).step(Action::Wipe(0));
    tale.looks(other).asks(other, &[0, 4]).looks_again(other).asks(other, &[1, 2, 3, 0, 4]);
    tale.step(Action::Joiner(one, JoinerAction::ArriveLate(0)));
    assert_eq!(tale.epochs(), [2; 5], "the node has left the epoch that the raise names");
}

/// Two clients bootstrap, and the claims of the second arrive late.
#[test]
fn a_first_start_that_arrives_after_its_node_was_wiped_is_harmless() {
    let wipe = faults(Faults { wipe: 1, ..Faults::NONE });
    let mut tale = Tale::<3>::new(Settings { fresh: true, joiners: TWO, ..wipe });
    let (first, late) = (0, 1);
    tale.looks(first).looks(late).asks(first, &[0, 1, 2]).looks_again(first);
    tale.asks(first, &[0, 1, 2]).asks(first, &[0, 1, 2]);
    tale.starts(A).grants(0, A, 2).step(Action::Wipe(0)).asks(late, &[0, 1, 2]);
    assert_eq!(tale.epochs(), [0, 2, 2], "it needs every node, and has one");
    assert!(tale.state.joiners[usize::from(late)].has_ended());
    tale.grants(1, A, 2);
    assert_eq!(tale.token(A), 2);
    tale.starts(B).does(B, 0).hears(B, 0).grants(2, B, 2);
    assert_eq!(tale.token(B), 0);
    assert!(tale.holds());
}

/// A node falls back to what was saved when it was claimed, and the admission arrives once more.
fn a_claim_and_an_old_copy(mutant: Option<&str>) -> Tale<3> {
    let mutants = mutant.map_or(Mutants::NONE, |name| Mutants::named(name).expect("a mutant"));
    let settings = Settings {
        numbers: [1, 0, 0, 0, 0],
        joiners: ONE,
        // Requests survive the restart, as through a proxy.
        reduction: Reduction::PartialOrder,
        mutants,
        ..faults(Faults { wipe: 1, rollback: 1, joiner_repeat: 1, ..Faults::NONE })
    };
    let mut tale = Tale::<3>::new(settings);
    tale.step(Action::Wipe(0)).looks(0).asks(0, &[0]).looks_again(0).step(Action::Save(0));
    tale.asks(0, &[1, 2]).step(Action::Joiner(0, JoinerAction::AskTwice(0)));
    tale.starts(A).does(A, 0).step(Action::Rollback(0));
    tale.step(Action::Joiner(0, JoinerAction::ArriveLate(0)));
    tale
}

#[test]
fn a_claim_ends_with_the_life_of_its_server() {
    assert_eq!(a_claim_and_an_old_copy(None).epochs(), [0, 2, 2]);
    let mut tale = a_claim_and_an_old_copy(Some("claim-survives-restart"));
    assert_eq!(tale.epochs(), [2; 3]);
    let hear = |client, nodes| Action::DeliverTogether { client, nodes, order: 0 };
    tale.does(A, 1).step(hear(A, 0b011)).does(A, 1).step(hear(A, 0b010));
    assert_eq!(tale.token(A), 2);
    tale.starts(B).does(B, 0).does(B, 2).step(hear(B, 0b101)).does(B, 2).step(hear(B, 0b100));
    tale.breaks([2, 2]);
}

/// A joiner that began a bootstrap sends a `Forget`, which arrives after all nodes have joined a new epoch.
#[test]
fn a_node_forgets_only_the_epoch_that_was_seen() {
    for (mutant, epochs) in [(None, [3; 3]), (Some("forget-any-epoch"), [3, 3, 0])] {
        let mutants = mutant.map_or(Mutants::NONE, |name| Mutants::named(name).expect("a mutant"));
        let restarts = faults(Faults { restart: 2, ..Faults::NONE });
        let mut tale = Tale::<3>::new(Settings { joiners: TWO, mutants, ..restarts });
        let (late, other) = (0, 1);
        tale.step(Action::Restart(0)).step(Action::Restart(1)).looks(late).looks_again(late);
        tale.looks(other)
            .looks_again(other)
            .asks(other, &[2])
            .asks(other, &[0, 1, 2])
            .looks_again(other)
            .asks(other, &[0, 1, 2]);
        assert_eq!(tale.epochs(), [3; 3]);
        tale.asks(late, &[2]);
        assert_eq!(tale.epochs(), epochs, "{mutant:?}");
    }
}
