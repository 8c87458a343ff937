//! The progress of a search, and its result.

use maud::{Markup, html};
use redfence_model::world::question::{self, Answer};

use super::super::run::RunStatus;
use super::super::selection::format_path;
use super::prose;
use crate::json::CheckedScenario;
use crate::question::{SMALLER_SEARCH, initial_counters, method};

pub(super) fn section(status: &RunStatus) -> Markup {
    let name = status.scenario.unwrap_or_default();
    let rows = [
        ("states", "states", status.states.to_string()),
        ("states_per_second", "per second", status.states_per_second.to_string()),
        ("depth", "steps deep", status.depth.to_string()),
        ("frontier", "states waiting", status.frontier.to_string()),
        ("random_runs", "random runs", status.random_runs.to_string()),
        ("seconds", "seconds", format!("{:.1}", status.seconds)),
    ];
    html! {
        section id="progress" data-running=(status.running) {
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
            p class="numbers" { @for (field, unit, value) in rows { span { b data-field=(field) { (value) } " " (unit) } " " } }
            @if status.running {
                form method="post" action="/run/cancel" { button type="submit" { "Cancel" } }
            }
            ul class="links" {
                li { a href=(format!("/path/{name}")) { "Browse its states, step by step" } }
                li { a href=(format!("/run?scenario={name}")) { "A link to this question" } ", to share" }
                li { "The same on the command line: " code { (question::command(name)) } }
            }
        }
    }
}

/// A question in words, or the name of a recorded scenario.
fn heading(name: &str) -> String {
    match question::find(name) {
        Ok(scenario) if question::is_question(name) => question::in_words(&scenario),
        _ => name.to_owned(),
    }
}

fn verdicts(answer: &Answer) -> Markup {
    let entry = &answer.outcome.entry;
    html! {
        table class="changes" { tbody {
            @for (finding, path) in answer.invariants() { tr {
                th scope="row" { (finding.property) }
                td {
                    span class=(format!("verdict {}", finding.verdict.name())) { (answer.describe(finding)) }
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
fn comparison(name: &str, outcome: &CheckedScenario) -> Markup {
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
