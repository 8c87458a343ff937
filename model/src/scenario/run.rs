//! Running a scenario.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::definition::{Expect, Scenario, Verdict};
use crate::check::{Checker, Control, Search, SearchOutcome};
use crate::world::{Kind, Property, World};

/// The result of checking a scenario.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The scenario.
    pub scenario: Scenario,
    /// The expected and actual verdicts.
    pub properties: Vec<PropertyOutcome>,
    /// States of the complete search, if one was made; else of the longest search.
    pub states: u64,
    /// Whether an exhaustive search completed.
    pub complete: bool,
    /// Longest path searched.
    pub depth: u64,
    /// States generated, including duplicates.
    pub generated: u64,
    /// The duration of the search that the counts describe.
    pub search: Duration,
    /// Time of all searches.
    pub took: Duration,
}

/// The expected and actual verdicts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PropertyOutcome {
    /// The expected verdict and trace length.
    pub expect: Expect,
    /// The actual verdict.
    pub found: Verdict,
    /// Length of the shortest trace, if one was looked for and found.
    pub steps: Option<usize>,
}

impl PropertyOutcome {
    /// Whether the verdict and any pinned trace length are as expected.
    pub fn is_ok(&self) -> bool {
        let steps = self.expect.steps.is_none() || self.expect.steps == self.steps;
        self.found == self.expect.verdict && steps
    }
}

impl Outcome {
    /// Whether all verdicts, trace lengths and the state count are as expected.
    pub fn is_ok(&self) -> bool {
        self.properties.iter().all(PropertyOutcome::is_ok) && self.states_are_right()
    }

    /// The complete search found exactly as many states as expected.
    pub fn states_are_right(&self) -> bool {
        self.scenario.states.is_none_or(|states| self.complete && states == self.states)
    }
}

/// Evaluates `$body` with a `World` whose const parameters match the numbers of nodes and clients.
macro_rules! with_world {
    ($settings:expr, $world:ident => $body:expr) => {
        match ($settings.nodes, $settings.clients) {
            (1, 2) => {
                let $world = std::sync::Arc::new($crate::world::World::<1, 2>::new($settings));
                $body
            }
            (3, 1) => {
                let $world = std::sync::Arc::new($crate::world::World::<3, 1>::new($settings));
                $body
            }
            (5, 1) => {
                let $world = std::sync::Arc::new($crate::world::World::<5, 1>::new($settings));
                $body
            }
            (2, 2) => {
                let $world = std::sync::Arc::new($crate::world::World::<2, 2>::new($settings));
                $body
            }
            (3, 2) => {
                let $world = std::sync::Arc::new($crate::world::World::<3, 2>::new($settings));
                $body
            }
            (3, 3) => {
                let $world = std::sync::Arc::new($crate::world::World::<3, 3>::new($settings));
                $body
            }
            (4, 2) => {
                let $world = std::sync::Arc::new($crate::world::World::<4, 2>::new($settings));
                $body
            }
            (5, 2) => {
                let $world = std::sync::Arc::new($crate::world::World::<5, 2>::new($settings));
                $body
            }
            (nodes, clients) => panic!("no world of {nodes} nodes and {clients} clients"),
        }
    };
}

pub(crate) use with_world;

/// Checks every property of a scenario, on `threads` threads.
///
/// The properties that are expected to hold in every state, or in none, share one exhaustive search. If a
/// state contradicts one of them, that search ends, and each is searched separately. Any other property gets
/// its own search, unless the shared search decided it and its trace length is not pinned.
pub fn check(scenario: &Scenario, threads: usize, control: &Control) -> Outcome {
    check_with(Checker::Native, scenario, threads, control)
}

/// Like [`check`], with a choice of model checker.
pub fn check_with(checker: Checker, scenario: &Scenario, threads: usize, control: &Control) -> Outcome {
    with_world!(scenario.settings, world => check_in(checker, scenario, &world, threads, control))
}

fn check_in<const N: usize, const C: usize>(
    checker: Checker,
    scenario: &Scenario,
    world: &Arc<World<N, C>>,
    threads: usize,
    control: &Control,
) -> Outcome {
    let mut outcome = Outcome {
        scenario: scenario.clone(),
        properties: Vec::new(),
        states: 0,
        complete: false,
        depth: 0,
        generated: 0,
        search: Duration::ZERO,
        took: Duration::ZERO,
    };
    let began = now();
    let (exhaustive, others): (Vec<Expect>, Vec<Expect>) =
        scenario.expect.iter().partition(|expect| expect.verdict.needs_all_states());
    let targets: Vec<Property> = exhaustive.iter().map(|expect| expect.property).collect();
    let observed: Vec<Property> =
        others.iter().filter(|expect| expect.steps.is_none()).map(|expect| expect.property).collect();
    let mut discovered = Vec::new();
    let all_hold = !targets.is_empty() && {
        let found;
        (found, discovered) = checker.find(world, Search::Verdict(threads), control, &targets, &observed);
        outcome.record_search(&found, began.elapsed());
        outcome.complete = found.path.is_none() && !found.cut;
        outcome.complete
    };
    for expect in exhaustive {
        let found = match all_hold {
            true => PropertyOutcome { expect, found: expect.verdict, steps: None },
            false => check_separately(checker, world, expect, &mut outcome, control, threads),
        };
        outcome.properties.push(found);
    }
    for expect in others {
        let found = match discovered.contains(&expect.property) {
            true => PropertyOutcome { expect, found: verdict_on_discovery(expect.property), steps: None },
            false => check_separately(checker, world, expect, &mut outcome, control, threads),
        };
        outcome.properties.push(found);
    }
    outcome.properties.sort_by_key(|found| scenario.expect.iter().position(|e| *e == found.expect));
    outcome.took = began.elapsed();
    outcome
}

impl Outcome {
    fn record_search<Y: crate::check::System>(&mut self, found: &SearchOutcome<Y>, took: Duration) {
        if found.states > self.states && !self.complete {
            self.states = found.states;
            self.depth = found.depth;
            self.generated = found.generated;
            self.search = took;
        }
    }
}

/// The verdict if a search finds a counterexample to this property, or an example of it.
const fn verdict_on_discovery(property: Property) -> Verdict {
    match property.kind() {
        Kind::Always => Verdict::Violated,
        Kind::Sometimes => Verdict::Reached,
    }
}

fn check_separately<const N: usize, const C: usize>(
    checker: Checker,
    world: &Arc<World<N, C>>,
    expect: Expect,
    outcome: &mut Outcome,
    control: &Control,
    threads: usize,
) -> PropertyOutcome {
    let Expect { property, steps, .. } = expect;
    // Search for a shortest trace if its length is pinned, or if any trace would be unexpected: either the
    // expected verdict rules one out, or the scenario has no expected verdict.
    let is_unexpected = expect.verdict.needs_all_states() || expect.verdict == Verdict::Unknown;
    let shortest = steps.is_some() || is_unexpected;
    let began = now();
    let strategy = if shortest { Search::Length(threads) } else { Search::Verdict(threads) };
    let (found, _) = checker.find(world, strategy, control, &[property], &[]);
    outcome.record_search(&found, began.elapsed());
    let verdict = match (property.kind(), &found.path) {
        (_, Some(_)) => verdict_on_discovery(property),
        (_, None) if found.cut => Verdict::Unknown,
        (Kind::Always, None) => Verdict::Holds,
        (Kind::Sometimes, None) => Verdict::Unreached,
    };
    let steps = found.path.filter(|_| shortest).map(|path| path.steps.len());
    PropertyOutcome { expect, found: verdict, steps }
}

#[expect(clippy::disallowed_methods, reason = "how long a search takes is no part of any state")]
pub(crate) fn now() -> Instant {
    Instant::now()
}
