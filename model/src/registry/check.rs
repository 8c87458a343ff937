//! Deciding an entry's properties, and comparing the result with its expectations.

use std::time::Duration;

use super::entry::{Entry, ModelInstance};
use super::finding::Finding;
use super::search::Searchable;
use crate::check::{Checker, Control, Search};
use crate::scenario::{self, Verdict, now};
use crate::world::Kind;

/// The result of checking an entry. The counts are those of the complete search, or else of the largest.
#[derive(Clone)]
pub struct Outcome {
    /// The scenario that was checked.
    pub entry: Entry,
    /// What was found, in the order of [`Entry::expect`].
    pub found: Vec<Finding>,
    /// Whether a search visited every state.
    pub complete: bool,
    /// Distinct states.
    pub states: u64,
    /// States generated, including duplicates.
    pub generated: u64,
    /// The length of the longest path.
    pub depth: u64,
    /// The duration of the search that the counts describe.
    pub search: Duration,
    /// The duration of all searches.
    pub took: Duration,
}

impl Entry {
    /// Decides every property.
    pub fn check(&self, checker: Checker, threads: usize, control: &Control) -> Outcome {
        match &self.instance {
            ModelInstance::Lock(scenario) => {
                (&scenario::check_with(checker, scenario, threads, control)).into()
            }
            ModelInstance::Other(model) => self.decide(&**model, checker, threads, control),
        }
    }

    /// Decides the properties of a smaller model. Those that need every state share one exhaustive search.
    /// Any other property gets its own search, unless the shared search decided it and its trace length is
    /// not pinned.
    fn decide(&self, model: &dyn Searchable, checker: Checker, threads: usize, control: &Control) -> Outcome {
        let mut outcome = Outcome {
            entry: self.clone(),
            found: Vec::new(),
            complete: false,
            states: 0,
            generated: 0,
            depth: 0,
            search: Duration::ZERO,
            took: Duration::ZERO,
        };
        let find = |outcome: &mut Outcome, strategy, targets: &[&'static str], observed: &[&'static str]| {
            let began = now();
            let found = model.find(checker, strategy, control, targets, observed);
            outcome.took += began.elapsed();
            if found.states > outcome.states && !outcome.complete {
                (outcome.states, outcome.generated) = (found.states, found.generated);
                (outcome.depth, outcome.search) = (found.depth, began.elapsed());
            }
            found
        };
        let names = |matches: fn(&&Finding) -> bool| -> Vec<&'static str> {
            self.expect.iter().filter(matches).map(|expect| expect.property).collect()
        };
        let exhaustive = names(|expect| expect.verdict.needs_all_states());
        let observed = names(|expect| !expect.verdict.needs_all_states() && expect.steps.is_none());
        let mut discovered = Vec::new();
        if !exhaustive.is_empty() {
            let found = find(&mut outcome, model.exhaustive(threads), &exhaustive, &observed);
            (outcome.complete, discovered) = (found.path.is_none() && !found.cut, found.discovered);
        }
        for &expect in &self.expect {
            if discovered.contains(&expect.property)
                || (outcome.complete && expect.verdict.needs_all_states())
            {
                outcome.found.push(expect);
                continue;
            }
            let found = find(&mut outcome, Search::Shortest, &[expect.property], &[]);
            let steps = found.path.map(|path| path.len());
            let verdict = match (expect.kind, steps) {
                _ if found.cut => Verdict::Unknown,
                (Kind::Always, None) => Verdict::Holds,
                (Kind::Always, Some(_)) => Verdict::Violated,
                (Kind::Sometimes, None) => Verdict::Unreached,
                (Kind::Sometimes, Some(_)) => Verdict::Reached,
            };
            outcome.found.push(Finding { verdict, steps, ..expect });
        }
        outcome
    }
}

impl From<&scenario::Outcome> for Outcome {
    fn from(outcome: &scenario::Outcome) -> Self {
        let scenario::Outcome { states, complete, depth, generated, search, took, .. } = *outcome;
        let found = |property: &scenario::PropertyOutcome| Finding {
            verdict: property.found,
            steps: property.steps,
            ..Finding::from(property.expect)
        };
        let (entry, found) =
            (outcome.scenario.clone().into(), outcome.properties.iter().map(found).collect());
        Self { entry, found, complete, states, generated, depth, search, took }
    }
}

impl Outcome {
    /// The expectations that were not met.
    pub fn unmet(&self) -> impl Iterator<Item = &Finding> {
        let differs = |(expect, found): &(&Finding, &Finding)| {
            expect.verdict != found.verdict || expect.steps.is_some_and(|steps| found.steps != Some(steps))
        };
        self.entry.expect.iter().zip(&self.found).filter(differs).map(|(expect, _)| expect)
    }

    /// Whether the number of states is the pinned one, if there is one.
    pub fn states_are_right(&self) -> bool {
        self.entry.states.is_none_or(|states| self.complete && states == self.states)
    }

    /// Whether everything was found as expected.
    pub fn is_ok(&self) -> bool {
        self.unmet().next().is_none() && self.states_are_right()
    }
}
