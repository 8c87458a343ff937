//! Decides the properties of a question, or of a scenario that records one.

use std::sync::Arc;

use super::replay::{Discovery, FEW_STEPS, actions_of, find_run, replay, shorten};
use crate::checker::{AnyModel, Control, Search, SearchOutcome, Specification, Trace, now};
use crate::world::scenario::{Expect, Scenario, Verdict};
use crate::world::{self, Action, Kind, Property};

/// The reductions, for a report.
pub(crate) const REDUCTIONS: &str =
    "dead-variable reduction, stutter reduction, existential abstraction, Lipton's reduction";

/// The steps of the last random runs, if there is no deadline. They take about a minute.
const MANY_STEPS: usize = 20_000_000;

/// What has cut a search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    /// The number of states.
    States,
    /// The deadline, or a request to stop.
    Time,
    /// The memory for the states.
    Memory,
}

impl Limit {
    /// The limit at which a search that has just ended was cut, if any.
    fn reached_by(search: &SearchOutcome, control: &Control) -> Option<Self> {
        if !search.is_cut() {
            None
        } else if control.max_states.is_some_and(|max| search.states >= max) {
            Some(Self::States)
        } else if control.has_ended() {
            Some(Self::Time)
        } else {
            // A search without states was not needed.
            (search.states > 0).then_some(Self::Memory)
        }
    }
}

/// What [`decide`] has found.
pub(crate) struct Decision {
    /// The last depth-first search.
    pub(crate) search: SearchOutcome,
    /// The limit at which that search was cut, if any.
    pub(crate) limit: Option<Limit>,
    /// One for each property.
    pub(crate) discoveries: Vec<Discovery>,
    /// The number of random runs that have violated none of the undecided invariants.
    pub(crate) random_runs: u64,
}

/// A few random runs find most violations. A depth-first search then covers the other invariants, on the reduced
/// model if it applies, in two thirds of the time. Random runs take the rest if it is cut, or if only the reduced model
/// has shown a violation.
pub(crate) fn decide(scenario: &Scenario, threads: usize, control: &Control) -> Decision {
    let began = now();
    let properties = scenario.expect.iter().map(|expect| expect.property);
    let (undecided, goals) = properties.partition(|property| property.kind() == Kind::Always);
    let mut decider = Decider { scenario, undecided, goals, decided: Vec::new(), random_runs: 0 };

    let may_hold =
        |expect: &Expect| expect.verdict != Verdict::Violated && expect.property.kind() == Kind::Always;
    // Random runs reach a recorded violation sooner than a search does.
    decider
        .take_random_runs(if scenario.expect.iter().any(may_hold) { FEW_STEPS } else { MANY_STEPS }, control);
    let deadline = control.deadline.map(|end| began + end.saturating_duration_since(began) * 2 / 3);
    let search_control = Control { deadline, ..control.clone() };
    let search = decider.search(threads, &search_control);
    let limit = Limit::reached_by(&search, &search_control);
    decider.take_random_runs(if control.deadline.is_some() { usize::MAX } else { MANY_STEPS }, control);

    // The remaining searches are small, and have limits of their own.
    let control = &Control { deadline: None, max_states: None, ..control.clone() };
    let discoveries = scenario.expect.iter().map(|expect| decider.discovery(expect, control)).collect();
    Decision { search, limit, discoveries, random_runs: decider.random_runs }
}

/// The invariants that a depth-first search within the limits of `control` shows to hold.
pub(crate) fn holding(scenario: &Scenario, control: &Control) -> Vec<Property> {
    let properties = scenario.expect.iter().map(|expect| expect.property);
    let undecided = properties.filter(|property| property.kind() == Kind::Always).collect();
    let mut decider = Decider { scenario, undecided, goals: Vec::new(), decided: Vec::new(), random_runs: 0 };
    decider.take_random_runs(FEW_STEPS, control);
    decider.search(1, control);
    let absent = decider.decided.into_iter().filter(|(_, discovery)| matches!(discovery, Discovery::Absent));
    absent.map(|(invariant, _)| invariant).collect()
}

struct Decider<'a> {
    scenario: &'a Scenario,
    /// The invariants without a verdict.
    undecided: Vec<Property>,
    goals: Vec<Property>,
    decided: Vec<(Property, Discovery)>,
    random_runs: u64,
}

impl Decider<'_> {
    /// Each violation begins the runs again, for the other invariants.
    fn take_random_runs(&mut self, max_steps: usize, control: &Control) {
        while !self.undecided.is_empty() {
            let start = world::start(&self.scenario.settings);
            let runs = world::random_runs(start, &self.undecided, max_steps, control);
            // Every simulation takes the same runs, so their numbers do not add up.
            self.random_runs = self.random_runs.max(runs.count);
            let Some((invariant, actions)) = runs.found else { return };
            self.note_violation(invariant, actions);
        }
    }

    /// Each violation begins the search again, for the other invariants. One in the reduced model decides nothing.
    fn search(&mut self, threads: usize, control: &Control) -> SearchOutcome {
        let settings = &self.scenario.settings;
        let is_reduced = self.scenario.is_reduced();
        // The reductions do not keep goals.
        let observed = if is_reduced { Vec::new() } else { self.goals.clone() };
        let mut invariants = self.undecided.clone();
        let mut search = SearchOutcome::default();
        while !invariants.is_empty() {
            let start = world::start(settings);
            let properties = [&invariants[..], &observed].concat();
            let model = if is_reduced { start.reduced_model(properties) } else { start.model(properties) };
            let model = Arc::new(model);
            search = model.find(Search::Verdict(threads), control, &names(&invariants), &names(&observed));
            let Some(path) = &search.path else { break };
            let violated = invariants.remove(violated_after(&model, path));
            if !is_reduced {
                self.note_violation(violated, actions_of(settings, path));
            }
        }
        if search.is_complete {
            self.undecided.retain(|invariant| !invariants.contains(invariant));
            let unreached = observed.into_iter().filter(|goal| !search.discovered.contains(&goal.as_str()));
            let absent = invariants.into_iter().chain(unreached);
            self.decided.extend(absent.map(|property| (property, Discovery::Absent)));
        }
        search
    }

    fn note_violation(&mut self, invariant: Property, actions: Vec<Action>) {
        self.undecided.retain(|other| *other != invariant);
        let run = replay(&self.scenario.settings, invariant, actions);
        self.decided.push((invariant, Discovery::Found(run)));
    }

    fn discovery(&self, expect: &Expect, control: &Control) -> Discovery {
        let settings = &self.scenario.settings;
        let decided = self.decided.iter().find(|(property, _)| *property == expect.property);
        let mut discovery = match decided {
            Some((_, discovery)) => discovery.clone(),
            None if self.goals.contains(&expect.property) => find_run(settings, expect.property, control),
            None => Discovery::Unknown,
        };
        let reports_length = expect.verdict == Verdict::Unknown || expect.steps.is_some();
        if reports_length && let Discovery::Found(run) = &mut discovery {
            shorten(run, settings, expect.property, control);
        }
        discovery
    }
}

fn names(properties: &[Property]) -> Vec<&'static str> {
    properties.iter().map(|property| property.as_str()).collect()
}

/// The index of an invariant that is violated at the end of the path. The model's invariants come before its goals.
fn violated_after(model: &AnyModel, path: &[usize]) -> usize {
    let trace = Trace::replay(model, path);
    let is_violated = |&invariant| !model.satisfies(invariant, trace.last_state());
    model.properties().iter().position(is_violated).expect("the path of a search ends in a violation")
}
