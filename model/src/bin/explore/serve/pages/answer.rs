//! The progress of a search, and its result.

use maud::{Html, html};
use redfence_model::world::question::{self, Answer};
use redfence_model::world::scenario::Verdict;

use super::super::run::RunStatus;
use super::super::selection::{format_path, question_url};
use super::{legend, prose};
use crate::json::CheckedScenario;
use crate::question::{PROOF_SCOPE, SMALLER_SEARCH, initial_counters, method, names_proof, proved};

pub(super) fn section(status: &RunStatus) -> Html {
    let name = status.scenario.unwrap_or_default();
    html! {
        section id="progress" data-running=(status.running) data-scenario=(name) {
            h2 { (heading(name)) }
            p role="status" { @match (status.running, status.ended) {
                (true, _) => "searching \u{2026}",
                (false, Some(reason)) => { "ended early: " (reason) }
                (false, None) => "complete",
            } }
            @match (&status.answer, &status.outcome) {
                (Some(answer), _) => (verdicts(answer)),
                (None, Some(outcome)) => (comparison(name, outcome)),
                (None, None) => {}
            }
            (numbers(status))
            (terms(status))
            @if status.running {
                form method="post" action="/run/cancel" {
                    input type="hidden" name="scenario" value=(name);
                    button type="submit" { "Cancel" }
                }
            }
            ul class="links" {
                li { a href=(format!("/path/{name}")) { "Browse its states, step by step" } }
                li { a href=(question_url(name)) { "A link to this question" } ", to share" }
                li { "The same on the command line: " code { (question::command(name)) } }
            }
        }
    }
}

/// The size of the search. Its depth is shown only as progress, because it says nothing about a counterexample's length.
fn numbers(status: &RunStatus) -> Html {
    let rows = [
        (true, "states", "states", status.states.to_string()),
        (status.running, "states_per_second", "per second", status.states_per_second.to_string()),
        (status.running, "depth", "steps in the longest path so far", status.depth.to_string()),
        (status.running, "frontier", "states waiting", status.frontier.to_string()),
        (has_random_runs(status), "random_runs", "random runs", status.random_runs.to_string()),
        (true, "seconds", "seconds", format!("{:.1}", status.seconds)),
    ];
    html! {
        p class="numbers" { @for (is_shown, field, unit, value) in rows {
            @if is_shown { span { b data-field=(field) { (value) } " " (unit) } " " }
        } }
    }
}

fn has_random_runs(status: &RunStatus) -> bool {
    status.running || status.answer.is_some()
}

/// Explains the terms that the section uses.
fn terms(status: &RunStatus) -> Html {
    let mut properties = status.outcome.iter().flat_map(|outcome| &outcome.properties);
    let holds = properties.any(|property| property.found == Verdict::Holds.name());
    let names_model = status.answer.as_ref().is_some_and(|answer| answer.outcome.states > 0);
    let terms = [
        (holds, "holds", legend::HOLDS),
        (true, "state", legend::STATE),
        (
            status.running,
            "states waiting",
            "The states that the search has found, but whose next steps it has not tried yet.",
        ),
        (names_model, "whole model", "The model with every step. A counterexample is always a run of it."),
        (
            names_model,
            "reduced model",
            "The model without the states that cannot affect these properties. It is much smaller, and keeps every \
             violation of them.",
        ),
        (
            has_random_runs(status),
            "random runs",
            "Runs whose steps are chosen at random. They find many violations quickly, but cannot show that there is none.",
        ),
    ];
    html! {
        dl class="terms" { @for (is_used, term, meaning) in terms { @if is_used { dt { (term) } dd { (meaning) } } } }
    }
}

/// A question in words, or the name of a recorded scenario.
fn heading(name: &str) -> String {
    match question::find(name) {
        Ok(scenario) if question::is_question(name) => question::in_words(&scenario),
        _ => name.to_owned(),
    }
}

fn verdicts(answer: &Answer) -> Html {
    let entry = &answer.outcome.entry;
    html! {
        table class="changes" { tbody {
            @for (finding, path) in answer.invariants() { tr {
                th scope="row" { (finding.property) }
                td {
                    span class=(format!("verdict {}", finding.verdict.name())) { (answer.describe(finding)) }
                    @if let Some(clause) = proved(answer, finding) { " " span class="proved" { (clause) } }
                    @if let Some(path) = path {
                        " " a href=(format!("/path/{}?steps={}", entry.name, format_path(path))) { "see the steps" }
                        @if !answer.is_shortest(finding) { " (a shorter run may exist)" }
                    }
                }
            } }
            @for (property, reason) in &answer.not_applicable {
                tr { th scope="row" { (property) } td { "does not apply, because " (reason) } }
            }
        } }
        @for warning in &answer.warnings { p class="warning" { "Warning: " (prose(warning)) "." } }
        @if names_proof(answer) { p { (prose(PROOF_SCOPE)) } }
        @if !answer.is_decided() { p { (SMALLER_SEARCH) } }
        p {
            (method(answer))
            @if let Some(counters) = initial_counters(answer) { " The nodes' token counters begin at " (counters) "." }
        }
        details { summary { "What is assumed" }
            dl { @for (name, value) in &entry.assumptions { dt { (name) } dd { (value) } } }
        }
    }
}

/// The verdicts of a recorded scenario, beside its record.
fn comparison(name: &str, outcome: &CheckedScenario) -> Html {
    html! {
        p { @match (outcome.ok, outcome.complete) {
            (true, _) => span class="verdict holds" { "as expected" },
            (false, false) => span class="verdict unknown" { "not searched exhaustively" },
            (false, true) => span class="verdict violated" { "NOT as expected" },
        } }
        div class="wide" { table class="changes" {
            thead { tr { @for title in ["property", "expected", "found", "steps"] { th scope="col" { (title) } } } }
            tbody { @for property in &outcome.properties { tr {
                th scope="row" { @if ["violated", "reached"].contains(&property.found) {
                    a href=(format!("/trace/{name}/{}", property.name)) { (property.name) }
                } @else { (property.name) } }
                td { (property.expected) }
                td { span class=(format!("verdict {}", property.found)) { (property.found) } }
                td { @if let Some(steps) = property.steps { (steps) } }
            } } }
        } }
    }
}
