//! Searches a question, and says what its verdicts are worth.

use redfence_proto::redlock::Mode;

use super::warnings::{limited_faults, warnings};
use crate::checker::decide::{Outcome, now};
use crate::checker::entry::Entry;
use crate::checker::finding::Finding;
use crate::checker::replay::{Discovery, Run};
use crate::checker::{Checker, Control, reduced};
use crate::world::scenario::{Expect, Scenario, Verdict};
use crate::world::{self, Kind, Property, Settings, Time, Workload};

/// The properties that every answer has.
const MAIN: [Property; 3] = [Property::MutualExclusion, Property::TokenOrder, Property::NoLostUpdate];

/// What a search has found out about a question.
#[derive(Clone)]
pub struct Answer {
    /// The verdicts, and the size of the search.
    pub outcome: Outcome,
    /// For each of the outcome's findings, a path of the whole model to its violation or instance.
    pub paths: Vec<Option<Vec<usize>>>,
    /// The main properties that mean nothing in these settings, each with the reason.
    pub not_applicable: Vec<(&'static str, &'static str)>,
    /// If the search was stopped: every run of up to this many steps was checked.
    pub checked_depth: Option<u64>,
    /// Why a verdict may prove less than it seems to.
    pub warnings: Vec<String>,
    /// The checker that has decided the invariants.
    pub checker: Checker,
    /// Whether it has searched the reduced model.
    pub is_reduced: bool,
    /// One for each of the outcome's findings.
    discoveries: Vec<Discovery>,
}

impl Answer {
    /// Whether every invariant has a verdict.
    pub fn is_decided(&self) -> bool {
        self.invariants().all(|(finding, _)| finding.verdict != Verdict::Unknown)
    }

    /// Each invariant's finding, with its counterexample.
    pub fn invariants(&self) -> impl Iterator<Item = (&Finding, Option<&[usize]>)> {
        let findings = self.outcome.found.iter().zip(self.paths.iter().map(Option::as_deref));
        findings.filter(|(finding, _)| finding.kind == Kind::Always)
    }

    /// The run to the finding's violation or instance, if it has one.
    pub fn run(&self, finding: &Finding) -> Option<&Run> {
        let index = self.outcome.found.iter().position(|found| found.property == finding.property)?;
        self.discoveries.get(index)?.run()
    }

    /// Whether the finding has a run, and it is known that none is shorter.
    pub fn is_shortest(&self, finding: &Finding) -> bool {
        self.run(finding).is_some_and(|run| run.is_shortest)
    }

    /// A verdict in words.
    pub fn describe(&self, finding: &Finding) -> String {
        match (finding.verdict, finding.steps) {
            (Verdict::Holds, _) => "holds within these bounds".into(),
            (Verdict::Unknown, _) => format!("unknown beyond {} steps", self.checked_depth.unwrap_or(0)),
            (verdict, Some(steps)) if self.is_shortest(finding) => {
                format!("{} in {steps} steps", verdict.name())
            }
            (verdict, Some(steps)) => format!("{} within {steps} steps", verdict.name()),
            (verdict, None) => verdict.name().into(),
        }
    }
}

/// Decides all properties of a question, on the reduced model if it [applies](Scenario::is_reduced).
pub fn answer(question: &Scenario, checker: Checker, threads: usize, control: &Control) -> Answer {
    let entry = Entry::from(question.clone());
    let began = now();
    let (search, discoveries) = if question.is_reduced() {
        reduced::decide(&question.settings, &question.expect, checker, threads, control)
    } else {
        // One search covers all properties, so that none uses up the limits of another.
        let (search, paths) = checker.find_each(&entry.system(), threads, control);
        let discoveries = paths.into_iter().map(|path| Discovery::of_search(path, search.cut)).collect();
        (search, discoveries)
    };
    let is_omitted = |property: &Property| entry.property(property.as_str()).is_none();
    let omitted = MAIN.into_iter().filter(is_omitted);
    let not_applicable = omitted
        .filter_map(|property| Some((property.as_str(), why_not_applicable(property, &question.settings)?)))
        .collect();
    let outcome = Outcome::new(entry, &search, &discoveries, began.elapsed());
    let warnings = warnings(&question.settings, &outcome.found, control);
    Answer {
        paths: discoveries.iter().map(|discovery| discovery.run().map(|run| run.path.clone())).collect(),
        discoveries,
        not_applicable,
        // The deepest level was still being generated.
        checked_depth: search.cut.then(|| search.depth.saturating_sub(1)),
        warnings,
        checker,
        is_reduced: question.is_reduced(),
        outcome: Outcome { took: began.elapsed(), ..outcome },
    }
}

/// The invariants of a question that a native search of at most `max_states` shows to hold.
pub fn holding_invariants(question: &Scenario, max_states: u64) -> Vec<&'static str> {
    let start = world::start(&question.settings);
    let properties = question.expect.iter().map(|expect| expect.property);
    let mut invariants: Vec<Property> =
        properties.filter(|property| property.kind() == Kind::Always).collect();
    while !invariants.is_empty() {
        let names: Vec<&str> = invariants.iter().map(|invariant| invariant.as_str()).collect();
        let model = if question.is_reduced() {
            start.reduced_model(invariants.clone())
        } else {
            start.model(invariants.clone())
        };
        let search = model.find_within(max_states, &Control::default(), &names);
        match search.path {
            Some(path) => _ = invariants.remove(reduced::violated_after(&model, &path)),
            None if search.cut => break,
            None => return names,
        }
    }
    Vec::new()
}

/// The main properties, those that were `recorded` for the changed scenario, and that each fault happens.
pub(super) fn properties(settings: &Settings, recorded: &[Expect]) -> Vec<Property> {
    let applies = |property: &Property| why_not_applicable(*property, settings).is_none();
    let mut properties: Vec<Property> = MAIN.into_iter().filter(applies).collect();
    for Expect { property, .. } in recorded {
        if !properties.contains(property) && !matches!(property, Property::Happens(_)) {
            properties.push(*property);
        }
    }
    if settings.mode == Mode::Classic {
        properties.retain(|property| *property != Property::TokenOrder);
    }
    properties.extend(limited_faults(settings).map(Property::Happens));
    properties
}

fn why_not_applicable(property: Property, settings: &Settings) -> Option<&'static str> {
    match property {
        Property::MutualExclusion if settings.time == Time::Untimed => Some("this scenario has no clocks"),
        Property::TokenOrder if settings.mode == Mode::Classic => Some("classic Redlock issues no tokens"),
        Property::NoLostUpdate if settings.workload == Workload::Nothing => {
            Some("this scenario has no store")
        }
        _ => None,
    }
}
