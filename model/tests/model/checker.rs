//! The native search agrees with stateright on the states, verdicts and shortest paths of small scenarios.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use redfence_model::checker::registry::{self, Entry, Finding, QUEUE};
use redfence_model::checker::{Checker, Control, Search, Specification, System, Trace, search};
use redfence_model::world::Property;
use redfence_model::world::scenario::{self, Expect, Scenario, Verdict};

/// Worlds with more states than this are not searched by both checkers.
const MAX_STATES: u64 = 30_000;

/// Searches for a discovery of `targets` with both checkers, and compares the results. Returns the
/// state count if there is no discovery.
fn compare(entry: &Entry, targets: &[&str]) -> Option<u64> {
    let name = entry.name;
    let system = entry.system();
    let find =
        |checker: Checker, strategy| checker.find(&system, strategy, &Control::default(), targets, &[]).0;
    let by_stateright = find(Checker::Stateright, Search::Shortest);
    let states = by_stateright.states;
    let path = by_stateright.path;
    let mut strategies = vec![Search::Shortest, Search::Length(2)];
    if path.is_none() {
        // Compare depth-first searches only when exhaustive: they can take very long to find a shallow
        // target.
        strategies.extend([Search::Verdict(1), Search::Verdict(2)]);
    }
    for strategy in strategies {
        let found = find(Checker::Native, strategy);
        assert!(!found.cut);
        assert_eq!(found.path.is_some(), path.is_some(), "{name}, {strategy:?}");
        match (&path, found.path) {
            (Some(by_stateright), Some(by_native)) => {
                let trace = Trace::replay(&*system, &by_native);
                let arrives = system.properties().iter().any(|&property| {
                    targets.contains(&property.name) && system.is_discovery(property, trace.last_state())
                });
                assert!(arrives, "{name}, {strategy:?}: the path leads to what was looked for");
                assert_eq!(by_native.len(), by_stateright.len(), "{name}, {strategy:?}");
                assert!(strategy != Search::Shortest || by_native == *by_stateright, "{name}: another path");
            }
            _ => assert_eq!(found.states, states, "{name}, {strategy:?}"),
        }
    }
    path.is_none().then_some(states)
}

fn is_small(scenario: &Scenario) -> bool {
    // A scenario without a state count is small if its traces are short.
    let steps = scenario.expect.iter().filter_map(|expect| expect.steps).max();
    scenario.size == scenario::Size::Quick
        && scenario.states.map_or(steps.is_some_and(|steps| steps <= 11), |states| states <= MAX_STATES)
}

#[test]
fn the_checkers_agree_on_every_small_scenario() {
    fn compare_scenario(scenario: &Entry) -> usize {
        let (exhaustive, others): (Vec<Finding>, Vec<Finding>) =
            scenario.expect.iter().partition(|expect| expect.verdict.needs_all_states());
        // The properties that need an exhaustive search share one.
        let searches = others.into_iter().map(|expect| vec![expect]).chain([exhaustive]);
        let searches: Vec<_> = searches.filter(|expectations| !expectations.is_empty()).collect();
        for expectations in &searches {
            let needs_all = expectations[0].verdict.needs_all_states();
            let targets: Vec<_> = expectations.iter().map(|expect| expect.property).collect();
            let states = compare(scenario, &targets);
            assert_eq!(states.is_some(), needs_all, "{}", scenario.name);
            assert!(states.is_none_or(|states| Some(states) == scenario.states), "{}", scenario.name);
        }
        searches.len()
    }
    let (mut worlds, mut searches) = (0, 0);
    for scenario in scenario::all().iter().filter(|scenario| is_small(scenario) && !scenario.is_reduced()) {
        searches += match (scenario.settings.nodes, scenario.settings.clients) {
            (1..=3, 1..=2) => compare_scenario(&scenario.clone().into()),
            _ => continue,
        };
        worlds += 1;
    }
    println!("{worlds} worlds, {searches} searches");
    assert!(worlds >= 30, "{worlds} worlds are small");
}

/// Their state counts are those of the reduced model; the whole one is far larger.
#[test]
fn the_checkers_agree_on_small_reduced_scenarios() {
    let mut worlds = 0;
    for scenario in scenario::all().iter().filter(|scenario| is_small(scenario) && scenario.is_reduced()) {
        for checker in [Checker::Native, Checker::Stateright] {
            let outcome = Entry::from(scenario.clone()).check(checker, 2, &Control::default());
            assert!(outcome.is_ok(), "{}, {checker:?}", scenario.name);
        }
        worlds += 1;
    }
    assert!(worlds >= 2, "{worlds} worlds are small");
}

#[test]
fn the_checkers_agree_on_small_queue_scenarios() {
    let mut worlds = 0;
    for scenario in registry::everything().iter().filter(|entry| entry.model == QUEUE) {
        if scenario.states.is_some_and(|states| states <= MAX_STATES) {
            let exhaustive = scenario.expect.iter().filter(|expect| expect.verdict.needs_all_states());
            let targets: Vec<_> = exhaustive.map(|expect| expect.property).collect();
            assert_eq!(compare(scenario, &targets), scenario.states, "{}", scenario.name);
            worlds += 1;
        }
    }
    assert!(worlds > 0, "some queues are small");
}

#[test]
fn both_checkers_contradict_a_wrong_expectation() {
    let expect = |property, verdict| Expect { property, verdict, steps: None };
    for checker in [Checker::Native, Checker::Stateright] {
        let check = |name, expect| {
            let scenario = Scenario { expect, ..scenario::find(name).expect("a scenario") };
            let outcome = Entry::from(scenario).check(checker, 2, &Control::default());
            assert!(!outcome.is_ok(), "{checker:?}, {name}");
            outcome.found.iter().map(|found| (found.verdict, found.steps)).collect::<Vec<_>>()
        };
        let safe = [Property::ReleaseSafety, Property::MutualExclusion].map(|p| expect(p, Verdict::Holds));
        assert_eq!(
            check("s6-failover", safe.to_vec()),
            [(Verdict::Holds, None), (Verdict::Violated, Some(7))]
        );
        let joins =
            vec![expect(Property::TokenOrder, Verdict::Holds), expect(Property::Joined, Verdict::Reached)];
        assert_eq!(check("v2-two-nodes", joins), [(Verdict::Holds, None), (Verdict::Unreached, None)]);
    }
}

#[test]
fn a_stopped_checker_gives_no_verdict() {
    let control = Control::default();
    control.stop.store(true, Ordering::Relaxed);
    for checker in [Checker::Native, Checker::Stateright] {
        for name in ["fact7-classic", "q1-leases"] {
            let outcome = registry::find(name).expect("a scenario").check(checker, 2, &control);
            let is_undecided = outcome.found.iter().all(|found| found.verdict == Verdict::Unknown);
            assert!(!outcome.complete && is_undecided, "{name}: {:?}", outcome.found);
        }
    }
}

#[test]
fn every_scenario_fits_into_one_stateright_model() {
    for scenario in scenario::everything() {
        let fits = (1..=redfence_model::model::MAX_PROPERTIES).contains(&scenario.expect.len());
        assert!(fits, "{}", scenario.name);
    }
}

/// A random directed graph, determined by its seed, with up to three edges from each vertex.
#[derive(Clone, Copy, Debug)]
struct RandomGraph {
    seed: u64,
    vertices: u64,
}

impl RandomGraph {
    fn draw(&self, vertex: u64, edge: u64) -> u64 {
        let mut drawn = self.seed;
        for number in [vertex, edge] {
            drawn = (drawn ^ number).wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
            drawn ^= drawn >> 32;
        }
        drawn
    }

    /// Each reachable vertex with its distance from the start, nearest first.
    fn distances(&self) -> Vec<(u64, usize)> {
        let (mut found, mut seen) = (vec![(0, 0)], HashSet::from([0]));
        let (mut next, mut edges) = (0, Vec::new());
        while let Some(&(vertex, steps)) = found.get(next) {
            next += 1;
            edges.clear();
            self.enabled(&vertex, &mut edges);
            let vertices = edges.iter().map(|edge| self.step(&vertex, *edge));
            found.extend(vertices.filter(|vertex| seen.insert(*vertex)).map(|vertex| (vertex, steps + 1)));
        }
        found
    }
}

impl System for RandomGraph {
    type State = u64;
    type Action = u64;

    fn start(&self) -> u64 {
        0
    }

    fn enabled(&self, vertex: &u64, edges: &mut Vec<u64>) {
        edges.extend(0..self.draw(*vertex, 0) % 4);
    }

    fn step(&self, vertex: &u64, edge: u64) -> u64 {
        self.draw(*vertex, edge + 1) % self.vertices
    }
}

/// In small graphs, threads often run out of work, which must not end the search early.
#[test]
fn every_vertex_is_visited_once_by_any_number_of_threads() {
    let (mut searches, mut vertices) = (0, 0);
    let graphs = (0..150).map(|seed| RandomGraph { seed, vertices: 1 + seed * 7 });
    for graph in
        graphs.chain([RandomGraph { seed: 1, vertices: 200_000 }, RandomGraph { seed: 2, vertices: 300_000 }])
    {
        let distances = graph.distances();
        let (farthest, steps) = distances[distances.len() - 1];
        vertices += distances.len();
        for threads in 1..=4 {
            for strategy in [Search::Verdict(threads), Search::Length(threads)] {
                let run = |target: Option<u64>| {
                    search(&Arc::new(graph), strategy, &Control::default(), move |_, vertex| {
                        Some(*vertex) == target
                    })
                };
                let all = run(None);
                assert!(all.path.is_none() && !all.cut, "{graph:?}, {strategy:?}");
                assert_eq!(all.states, distances.len() as u64, "{graph:?}, {strategy:?}");
                let path =
                    run(Some(farthest)).path.unwrap_or_else(|| panic!("{graph:?}, {strategy:?}: not found"));
                assert_eq!(*Trace::replay(&graph, &path).last_state(), farthest);
                if matches!(strategy, Search::Length(_)) {
                    assert_eq!(path.len(), steps, "{graph:?}, {strategy:?}");
                }
                searches += 2;
            }
        }
    }
    println!("{searches} searches, {vertices} vertices");
    assert!(vertices > 150_000, "{vertices} vertices: most graphs are large");
}

#[test]
fn a_stopped_search_is_reported_as_incomplete_unless_it_had_finished() {
    let graph = RandomGraph { seed: 1, vertices: 30_000 };
    let (all, mut cut) = (graph.distances().len() as u64, 0);
    // The last limits exceed the number of vertices, so those searches are never stopped.
    for limit in (0..50).map(|step| step * all / 45) {
        for strategy in [Search::Verdict(2), Search::Length(2)] {
            let control = Control::default();
            let stop = control.stop.clone();
            let visited = AtomicU64::new(0);
            let found = search(&Arc::new(graph), strategy, &control, move |_, _| {
                stop.fetch_or(visited.fetch_add(1, Ordering::Relaxed) >= limit, Ordering::Relaxed);
                false
            });
            assert!(found.path.is_none());
            assert!(found.cut || found.states == all, "{strategy:?}: {} of {all} vertices", found.states);
            cut += usize::from(found.cut);
        }
    }
    assert!((1..100).contains(&cut), "{cut} of 100 were cut");
}

/// Counts to 200 and fails there.
struct PanickingSystem;

impl System for PanickingSystem {
    type State = u8;
    type Action = ();

    fn start(&self) -> u8 {
        0
    }

    fn enabled(&self, _: &u8, actions: &mut Vec<()>) {
        actions.push(());
    }

    fn step(&self, state: &u8, (): ()) -> u8 {
        assert!(*state < 200, "too far");
        state + 1
    }
}

#[test]
fn a_thread_that_fails_ends_the_search() {
    for strategy in [Search::Shortest, Search::Length(2), Search::Verdict(2)] {
        let search =
            || search(&Arc::new(PanickingSystem), strategy, &Control::default(), |_, _| false).states;
        assert!(std::panic::catch_unwind(search).is_err(), "{strategy:?}");
    }
}
