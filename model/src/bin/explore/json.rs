//! The documents that `--json` prints.

use std::collections::BTreeMap;

use redfence_model::check::Checker;
use redfence_model::queue;
use redfence_model::scenario::{Outcome, Scenario, Size, assumptions, bounds};
use redfence_model::world::Kind;
use serde::Serialize;

#[derive(Serialize)]
pub(crate) struct List {
    schema: &'static str,
    scenarios: Vec<ListedScenario>,
}

#[derive(Serialize)]
struct ListedScenario {
    name: &'static str,
    shows: &'static str,
    size: &'static str,
    mutant: Option<&'static str>,
    assumptions: BTreeMap<&'static str, String>,
    bounds: BTreeMap<&'static str, String>,
    properties: Vec<String>,
}

#[derive(Serialize)]
pub(crate) struct CheckReport {
    schema: &'static str,
    checker: Checker,
    scenarios: Vec<CheckedScenario>,
    peak_memory_kib: Option<u64>,
    ok: bool,
}

#[derive(Serialize)]
pub(crate) struct CheckedScenario {
    name: &'static str,
    assumptions: BTreeMap<&'static str, String>,
    bounds: BTreeMap<&'static str, String>,
    pub(crate) states: u64,
    expected_states: Option<u64>,
    pub(crate) complete: bool,
    generated: u64,
    depth: u64,
    pub(crate) seconds: f64,
    states_per_second: u64,
    pub(crate) properties: Vec<CheckedProperty>,
    pub(crate) ok: bool,
}

#[derive(Serialize)]
pub(crate) struct CheckedProperty {
    pub(crate) name: String,
    kind: &'static str,
    pub(crate) expected: &'static str,
    pub(crate) found: &'static str,
    pub(crate) steps: Option<usize>,
}

pub(crate) fn list(scenarios: &[Scenario]) -> List {
    let listed = |scenario: &Scenario| ListedScenario {
        name: scenario.name,
        shows: scenario.shows,
        size: match scenario.size {
            Size::Quick => "quick",
            Size::Full => "long",
            Size::Open => "open",
        },
        mutant: scenario.mutant(),
        assumptions: assumed(scenario),
        bounds: bounds(&scenario.settings).into_iter().collect(),
        properties: scenario.expect.iter().map(|expect| expect.property.name()).collect(),
    };
    List { schema: "redfence-explore-list/1", scenarios: scenarios.iter().map(listed).collect() }
}

pub(crate) fn report(checker: Checker, scenarios: Vec<CheckedScenario>, ok: bool) -> CheckReport {
    CheckReport {
        schema: "redfence-explore-check/1",
        checker,
        scenarios,
        peak_memory_kib: redfence_model::report::peak_memory_kib(),
        ok,
    }
}

pub(crate) fn outcome(outcome: &Outcome) -> CheckedScenario {
    let properties = outcome.properties.iter().map(|property| CheckedProperty {
        name: property.expect.property.name(),
        kind: kind(property.expect.property.kind()),
        expected: property.expect.verdict.name(),
        found: property.found.name(),
        steps: property.steps,
    });
    CheckedScenario {
        name: outcome.scenario.name,
        assumptions: assumed(&outcome.scenario),
        bounds: bounds(&outcome.scenario.settings).into_iter().collect(),
        states: outcome.states,
        expected_states: outcome.scenario.states,
        complete: outcome.complete,
        generated: outcome.generated,
        depth: outcome.depth,
        seconds: outcome.took.as_secs_f64(),
        states_per_second: redfence_model::report::rate(outcome),
        properties: properties.collect(),
        ok: outcome.is_ok(),
    }
}

pub(crate) fn queue_outcome(
    scenario: &queue::Scenario,
    outcome: &queue::Outcome,
    statistics: &queue::Statistics,
) -> CheckedScenario {
    let properties = scenario.expect.iter().zip(&outcome.found).map(|(expect, found)| CheckedProperty {
        name: expect.property.name().into(),
        kind: kind(expect.property.kind()),
        expected: expect.verdict.name(),
        found: found.verdict.name(),
        steps: found.steps,
    });
    let settings = &scenario.settings;
    CheckedScenario {
        name: scenario.name,
        assumptions: [("queue", queue::assumptions(settings))].into(),
        bounds: [("clients", settings.clients.to_string()), ("ticks", settings.horizon.to_string())].into(),
        states: statistics.states,
        expected_states: scenario.states,
        complete: outcome.states.is_some(),
        generated: statistics.generated,
        depth: statistics.depth,
        seconds: statistics.took.as_secs_f64(),
        states_per_second: redfence_model::report::per_second(statistics.states, statistics.search),
        properties: properties.collect(),
        ok: outcome.is_as_expected(scenario),
    }
}

fn kind(kind: Kind) -> &'static str {
    match kind {
        Kind::Always => "always",
        Kind::Sometimes => "sometimes",
    }
}

fn assumed(scenario: &Scenario) -> BTreeMap<&'static str, String> {
    let mut assumed: BTreeMap<_, _> = assumptions(&scenario.settings).into_iter().collect();
    if let Some(joiners) = assumed.get("joiners").cloned() {
        // The field's name in release 0.1.0.
        assumed.insert("operators", joiners);
    }
    assumed
}
