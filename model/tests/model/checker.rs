//! The native search agrees with stateright on the states, verdicts and shortest paths of small scenarios.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use redfence_model::check::{Checker, Control, Search, Specification, System, search};
use redfence_model::queue::{self, Contenders};
use redfence_model::scenario::{self, Expect, Scenario, Verdict};
use redfence_model::world::{Property, World};

/// Worlds with more states than this are not searched by both checkers.
const SMALL: u64 = 30_000;

/// Searches for a discovery of `targets` with both checkers, and compares the results. Returns the
/// state count if there is no discovery.
fn compare<Y: Specification>(name: &str, system: &Arc<Y>, targets: &[Y::Property]) -> Option<u64> {
    let find = |checker: Checker, how| checker.find(system, how, &Control::default(), targets, &[]).0;
    let theirs = find(Checker::Stateright, Search::Shortest);
    let states = theirs.states;
    let path: Option<Vec<_>> =
        theirs.path.map(|path| path.steps.into_iter().map(|(action, _)| action).collect());
    let mut ways = vec![Search::Shortest, Search::Length(2)];
    if path.is_none() {
        // Compare depth-first searches only when exhaustive: they can take very long to find a shallow
        // target.
        ways.extend([Search::Verdict(1), Search::Verdict(2)]);
    }
    for how in ways {
        let found = find(Checker::Native, how);
        assert!(!found.cut);
        assert_eq!(found.path.is_some(), path.is_some(), "{name}, {how:?}");
        match (&path, found.path) {
            (Some(theirs), Some(ours)) => {
                let last = ours.steps.last().map_or(&ours.start, |(_, state)| state);
                let arrives = targets.iter().any(|&target| system.is_discovery(target, last));
                assert!(arrives, "{name}, {how:?}: the path leads to what was looked for");
                let actions: Vec<_> = ours.steps.into_iter().map(|(action, _)| action).collect();
                assert_eq!(actions.len(), theirs.len(), "{name}, {how:?}");
                assert!(how != Search::Shortest || actions == *theirs, "{name}: another path");
            }
            _ => assert_eq!(found.states, states, "{name}, {how:?}"),
        }
    }
    path.is_none().then_some(states)
}

fn is_small(scenario: &Scenario) -> bool {
    // A scenario without a state count is small if its traces are short.
    let steps = scenario.expect.iter().filter_map(|expect| expect.steps).max();
    scenario.size == scenario::Size::Quick
        && scenario.states.map_or(steps.is_some_and(|steps| steps <= 11), |states| states <= SMALL)
}

#[test]
fn stateright_finds_the_same_in_every_small_world() {
    fn each<const N: usize, const C: usize>(scenario: &Scenario) -> usize {
        let world = Arc::new(World::<N, C>::new(scenario.settings));
        let (everywhere, some): (Vec<Expect>, Vec<Expect>) =
            scenario.expect.iter().partition(|expect| expect.verdict.needs_all_states());
        // The properties that need an exhaustive search share one.
        let questions = some.into_iter().map(|expect| vec![expect]).chain([everywhere]);
        let questions: Vec<_> = questions.filter(|question| !question.is_empty()).collect();
        for question in &questions {
            let needs_all = question[0].verdict.needs_all_states();
            let targets: Vec<_> = question.iter().map(|expect| expect.property).collect();
            let states = compare(scenario.name, &world, &targets);
            assert_eq!(states.is_some(), needs_all, "{}", scenario.name);
            assert!(states.is_none_or(|states| Some(states) == scenario.states), "{}", scenario.name);
        }
        questions.len()
    }
    let (mut worlds, mut questions) = (0, 0);
    for scenario in scenario::all().iter().filter(|scenario| is_small(scenario)) {
        questions += match (scenario.settings.nodes, scenario.settings.clients) {
            (1, 2) => each::<1, 2>(scenario),
            (2, 2) => each::<2, 2>(scenario),
            (3, 1) => each::<3, 1>(scenario),
            (3, 2) => each::<3, 2>(scenario),
            _ => continue,
        };
        worlds += 1;
    }
    println!("{worlds} worlds, {questions} questions");
    assert!(worlds >= 30, "{worlds} worlds are small");
}

#[test]
fn stateright_finds_the_same_queues() {
    let mut worlds = 0;
    for scenario in queue::everything().iter().filter(|scenario| scenario.settings.clients == 2) {
        if scenario.states.is_some_and(|states| states <= SMALL) {
            let world = Arc::new(Contenders::<2>::new(scenario.settings));
            let everywhere = scenario.expect.iter().filter(|expect| expect.verdict.needs_all_states());
            let targets: Vec<_> = everywhere.map(|expect| expect.property).collect();
            assert_eq!(compare(scenario.name, &world, &targets), scenario.states, "{}", scenario.name);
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
            let outcome = scenario::check_with(checker, &scenario, 2, &Control::default());
            assert!(!outcome.is_ok(), "{checker:?}, {name}");
            outcome.properties.iter().map(|property| (property.found, property.steps)).collect::<Vec<_>>()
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
        let scenario = scenario::find("fact7-classic").expect("a scenario");
        let lock = scenario::check_with(checker, &scenario, 2, &control);
        assert!(!lock.complete && lock.properties.iter().all(|p| p.found == Verdict::Unknown), "{lock:?}");
        let queue = redfence_model::registry::find(queue::everything()[0].name).expect("a scenario");
        let queue = queue.check(checker, 2, &control);
        assert!(
            !queue.complete && queue.found.iter().all(|p| p.verdict == Verdict::Unknown),
            "{:?}",
            queue.found
        );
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
struct Maze {
    seed: u64,
    rooms: u64,
}

impl Maze {
    fn draw(&self, room: u64, door: u64) -> u64 {
        let mut drawn = self.seed;
        for number in [room, door] {
            drawn = (drawn ^ number).wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
            drawn ^= drawn >> 32;
        }
        drawn
    }

    /// Each reachable vertex with its distance from the start, nearest first.
    fn distances(&self) -> Vec<(u64, usize)> {
        let (mut found, mut seen) = (vec![(0, 0)], HashSet::from([0]));
        let (mut next, mut doors) = (0, Vec::new());
        while let Some(&(room, steps)) = found.get(next) {
            next += 1;
            doors.clear();
            self.enabled(&room, &mut doors);
            let rooms = doors.iter().map(|door| self.step(&room, *door));
            found.extend(rooms.filter(|room| seen.insert(*room)).map(|room| (room, steps + 1)));
        }
        found
    }
}

impl System for Maze {
    type State = u64;
    type Action = u64;

    fn start(&self) -> u64 {
        0
    }

    fn enabled(&self, room: &u64, doors: &mut Vec<u64>) {
        doors.extend(0..self.draw(*room, 0) % 4);
    }

    fn step(&self, room: &u64, door: u64) -> u64 {
        self.draw(*room, door + 1) % self.rooms
    }
}

/// In small graphs, threads often run out of work, which must not end the search early.
#[test]
fn every_room_of_every_maze_is_found_once_by_any_number_of_threads() {
    let (mut searches, mut rooms) = (0, 0);
    let mazes = (0..150).map(|seed| Maze { seed, rooms: 1 + seed * 7 });
    for maze in mazes.chain([Maze { seed: 1, rooms: 200_000 }, Maze { seed: 2, rooms: 300_000 }]) {
        let distances = maze.distances();
        let (farthest, steps) = distances[distances.len() - 1];
        rooms += distances.len();
        for threads in 1..=4 {
            for how in [Search::Verdict(threads), Search::Length(threads)] {
                let run = |target: Option<u64>| {
                    search(&Arc::new(maze), how, &Control::default(), move |_, room| Some(*room) == target)
                };
                let all = run(None);
                assert!(all.path.is_none() && !all.cut, "{maze:?}, {how:?}");
                assert_eq!(all.states, distances.len() as u64, "{maze:?}, {how:?}");
                let path = run(Some(farthest)).path.unwrap_or_else(|| panic!("{maze:?}, {how:?}: not found"));
                assert_eq!(path.steps.last().map_or(path.start, |(_, room)| *room), farthest);
                if matches!(how, Search::Length(_)) {
                    assert_eq!(path.steps.len(), steps, "{maze:?}, {how:?}");
                }
                searches += 2;
            }
        }
    }
    println!("{searches} searches, {rooms} rooms");
    assert!(rooms > 150_000, "{rooms} rooms: most mazes are large");
}

#[test]
fn a_search_that_is_stopped_says_so_unless_it_was_complete() {
    let maze = Maze { seed: 1, rooms: 30_000 };
    let (all, mut cut) = (maze.distances().len() as u64, 0);
    // The last limits exceed the number of vertices, so those searches are never stopped.
    for limit in (0..50).map(|step| step * all / 45) {
        for how in [Search::Verdict(2), Search::Length(2)] {
            let control = Control::default();
            let stop = control.stop.clone();
            let visited = AtomicU64::new(0);
            let found = search(&Arc::new(maze), how, &control, move |_, _| {
                stop.fetch_or(visited.fetch_add(1, Ordering::Relaxed) >= limit, Ordering::Relaxed);
                false
            });
            assert!(found.path.is_none());
            assert!(found.cut || found.states == all, "{how:?}: {} of {all} rooms", found.states);
            cut += usize::from(found.cut);
        }
    }
    assert!((1..100).contains(&cut), "{cut} of 100 were cut");
}

/// Counts to 200 and fails there.
struct Failing;

impl System for Failing {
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
    for how in [Search::Shortest, Search::Length(2), Search::Verdict(2)] {
        let search = || search(&Arc::new(Failing), how, &Control::default(), |_, _| false).states;
        assert!(std::panic::catch_unwind(search).is_err(), "{how:?}");
    }
}
