//! Symmetry reduction and the other reductions change no verdict.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use redfence_model::checker::Control;
use redfence_model::checker::registry::{self, Outcome};
use redfence_model::world::scenario::{self, Scenario};
use redfence_model::world::{Action, Property, Reduction, Settings, State, World};

fn check(scenario: &Scenario) -> Outcome {
    registry::Entry::from(scenario.clone()).check(2, &Control::default())
}

/// Scenarios small enough to be searched without symmetry, and of every kind: time, faults, tokens,
/// violated, holding.
const SMALL_SCENARIOS: [&str; 3] = ["fact7-classic", "s16-minority", "v2-two-nodes"];

#[test]
fn symmetric_and_plain_searches_agree() {
    for name in SMALL_SCENARIOS {
        let symmetric = scenario::find(name).expect("a scenario of that name");
        let plain = Scenario { settings: symmetric.settings.plain(), states: None, ..symmetric.clone() };
        let one = check(&symmetric);
        let other = check(&plain);
        assert_eq!(one.found, other.found, "{name}");
        let nodes = symmetric.settings.nodes as u64;
        let clients = symmetric.settings.clients as u64;
        let max = (1..=nodes).product::<u64>() * (1..=clients).product::<u64>();
        println!("{name}: {} states, {} without symmetry", one.states, other.states);
        assert!(one.states < other.states && other.states <= one.states * max, "{name}");
    }
}

#[test]
fn omitting_session_cleanup_changes_no_verdict() {
    for name in ["s1-clock-jump", "s3-empty-restart", "s7-eviction", "s16-minority"] {
        let short = scenario::find(name).expect("a scenario of that name");
        let mut full = Scenario { states: None, ..short.clone() };
        full.settings.reduction = Reduction::None;
        full.expect.retain(|expect| expect.property == Property::MutualExclusion);
        let outcome = check(&full);
        assert!(outcome.is_ok(), "{name}: {:?}", outcome.found);
    }
}

/// Partial-order reduction keeps the verdicts of the shipped protocol, and still catches the token mutants.
#[test]
fn partial_order_reduction_changes_no_verdict() {
    for name in ["v2-two-nodes", "v2-repeated-request", "v4b-empty-node-never-votes", "v7-takeover"] {
        let reduced = scenario::find(name).expect("a scenario of that name");
        assert_eq!(reduced.settings.reduction, Reduction::PartialOrder, "{name}");
        let mut long = Scenario { states: None, ..reduced.clone() };
        long.settings.reduction = Reduction::LoseReleases;
        long.settings.nodes = 2;
        let mut reduced = Scenario { states: None, ..reduced };
        reduced.settings.nodes = 2;
        let verdicts = |outcome: Outcome| {
            outcome.found.iter().map(|found| (found.property, found.verdict)).collect::<Vec<_>>()
        };
        let one = check(&reduced);
        let other = check(&long);
        println!("{name} on two nodes: {} states, {} with every step", one.states, other.states);
        assert!(one.states < other.states, "{name}");
        assert_eq!(verdicts(one), verdicts(other), "{name}");
    }
    let mutants = scenario::everything().into_iter().filter(|scenario| {
        let violates_order = |expect: &scenario::Expect| {
            (expect.property, expect.verdict) == (Property::TokenOrder, scenario::Verdict::Violated)
        };
        let Settings { reduction, .. } = scenario.settings;
        scenario.mutant().is_some()
            && reduction == Reduction::LoseReleases
            && scenario.size == scenario::Size::Quick
            && scenario.expect.iter().any(violates_order)
    });
    let mut compared = 0;
    for mutant in mutants {
        let mut reduced = mutant.clone();
        reduced.settings.reduction = Reduction::PartialOrder;
        reduced.expect.retain(|expect| expect.property == Property::TokenOrder);
        let steps = check(&reduced).found[0].steps.expect(mutant.name);
        assert!(Some(steps) <= mutant.expect[0].steps, "{}: {steps} steps", mutant.name);
        compared += 1;
    }
    assert!(compared >= 12, "{compared} mutants");
}

/// The search expands only one state per fingerprint, so all such states must have equivalent successors.
#[test]
fn states_with_one_fingerprint_have_equivalent_successors() {
    let max = std::env::var("REDFENCE_SYMMETRY_STATES").map_or(6_000, |max| max.parse().expect("a number"));
    let mut compared = 0;
    // Skip mutants, which may treat nodes asymmetrically.
    for scenario in
        scenario::everything().into_iter().filter(|s| s.mutant().is_none() && s.settings.symmetric)
    {
        let settings = scenario.settings;
        compared += match (settings.nodes, settings.clients) {
            (2, 2) => compare_successors(scenario.name, &World::<2, 2>::new(settings), max),
            (3, 1) => compare_successors(scenario.name, &World::<3, 1>::new(settings), max),
            (3, 2) => compare_successors(scenario.name, &World::<3, 2>::new(settings), max),
            (3, 3) => compare_successors(scenario.name, &World::<3, 3>::new(settings), max),
            (4, 2) => compare_successors(scenario.name, &World::<4, 2>::new(settings), max),
            _ => 0,
        };
    }
    println!("{compared} states have the future of another");
    assert!(compared > 100_000, "{compared} states were met under two numberings");
}

/// Expands states in random order, because those near the initial state have little variety.
fn compare_successors<const N: usize, const C: usize>(name: &str, world: &World<N, C>, max: usize) -> usize {
    let concrete = |state: &State<N, C>| State { symmetric: false, ..state.clone() }.fingerprint();
    let mut successor_sets: HashMap<u64, (State<N, C>, BTreeSet<u64>)> = HashMap::new();
    let mut seen = HashSet::new();
    let mut open = vec![world.start()];
    let mut random = 42;
    let mut compared = 0;
    while seen.len() < max && !open.is_empty() {
        let state = open.swap_remove(next_random(&mut random) % open.len());
        if !seen.insert(concrete(&state)) {
            continue;
        }
        let mut actions = Vec::new();
        world.enabled(&state, &mut actions);
        let next: Vec<_> = actions.iter().map(|&action| world.step(&state, action)).collect();
        let successors: BTreeSet<u64> = next.iter().map(State::fingerprint).collect();
        match successor_sets.entry(state.fingerprint()) {
            Entry::Vacant(empty) => _ = empty.insert((state, successors)),
            Entry::Occupied(other) => {
                let (twin, known) = other.get();
                let differ: Vec<_> = known.symmetric_difference(&successors).collect();
                assert!(differ.is_empty(), "{name}: {differ:?}\n{state:#?}\nand its twin\n{twin:#?}");
                compared += 1;
            }
        }
        open.extend(next);
    }
    compared
}

fn next_random(random: &mut u64) -> usize {
    *random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    (*random >> 33) as usize
}

fn hash(state: &State<3, 2>) -> u64 {
    let mut hasher = DefaultHasher::new();
    state.hash(&mut hasher);
    hasher.finish()
}

#[test]
fn renumbered_paths_lead_to_states_with_one_fingerprint() {
    let scenario = scenario::find("fact5-fence").expect("a scenario of that name");
    let world = World::<3, 2>::new(scenario.settings);
    let nodes = [2, 0, 1];
    let clients = [1, 0];
    let renumbered = |action: Action| match action {
        Action::Begin { client, hint, slow } => {
            Action::Begin { client: clients[usize::from(client)], hint, slow }
        }
        Action::Execute { client, node, early } => {
            Action::Execute { client: clients[usize::from(client)], node: nodes[usize::from(node)], early }
        }
        Action::Deliver { client, node } => {
            Action::Deliver { client: clients[usize::from(client)], node: nodes[usize::from(node)] }
        }
        Action::Expire(node) => Action::Expire(nodes[usize::from(node)]),
        Action::Abandon(client) => Action::Abandon(clients[usize::from(client)]),
        Action::Read(client) => Action::Read(clients[usize::from(client)]),
        Action::Write(client) => Action::Write(clients[usize::from(client)]),
        Action::Release(client) => Action::Release(clients[usize::from(client)]),
        other => panic!("{other:?} does not happen here"),
    };
    let mut random = 42u64;
    let mut seen = HashSet::new();
    for _ in 0..200 {
        let mut path = Vec::new();
        let mut state = world.start();
        let mut other = world.start();
        for _ in 0..40 {
            let mut actions = Vec::new();
            world.enabled(&state, &mut actions);
            if actions.is_empty() {
                break;
            }
            let action = actions[next_random(&mut random) % actions.len()];
            state = world.step(&state, action);
            other = world.step(&other, renumbered(action));
            path.push(action);
            assert_eq!(hash(&other), hash(&state), "{path:?}");
            seen.insert(hash(&state));
        }
    }
    assert!(seen.len() > 1_000, "walks lead to many different states: {}", seen.len());
}
