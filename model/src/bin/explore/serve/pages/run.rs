//! Searching a scenario from the page.

use maud::{Markup, html};
use redfence_model::scenario::{self, Scenario, Size};

use super::super::run::RunStatus;
use super::super::variant;
use super::served_page;

/// Renders the search form and the status of the latest search.
pub(in super::super) fn page(status: &RunStatus, chosen: Option<&Scenario>) -> Markup {
    let name = chosen.map(|scenario| scenario.name).or(status.scenario);
    served_page(
        "Search",
        "/run",
        &html! {
            h1 { "Search a scenario" }
            p class="lead" {
                "Every state of the scenario is visited, and the result is compared with the expected verdict. One search runs at a time; it ends at "
                "its bounds, when it is cancelled, or 30 seconds after this page is closed."
            }
            form method="post" action="/run" class="run" {
                label { "Scenario "
                    select name="scenario" { @for scenario in scenario::everything() {
                        option value=(scenario.name) selected[name.is_some_and(|name| name.split(variant::SEPARATOR).next() == Some(scenario.name))] {
                            (scenario.name)
                            @match scenario.size {
                                Size::Quick => {}
                                Size::Full => " (long)",
                                Size::Open => " (no search has completed)",
                            }
                        }
                    } }
                }
                label {
                    "at most " input type="number" name="states" min="1" max="50000000" value=(status.most_states); " states"
                }
                label {
                    "and " input type="number" name="seconds" min="1" max="3600" value=(status.most_seconds); " seconds"
                }
                button type="submit" disabled[status.running] { "Search" }
            (override_fields(name.unwrap_or_default()))
            }
            @if status.scenario.is_some() { (status_section(status)) }
            @if status.running { noscript { meta http-equiv="refresh" content="2"; } }
        },
    )
}

/// The form fields that override faults and bounds. An empty field keeps the scenario's value.
fn override_fields(name: &str) -> Markup {
    let overrides: Vec<(&str, &str)> =
        name.split(variant::SEPARATOR).filter_map(|change| change.split_once('=')).collect();
    let value = |setting: &str| overrides.iter().find(|(name, _)| *name == setting).map(|(_, value)| *value);
    html! {
        details open[!overrides.is_empty()] {
            summary { "Change its faults and bounds" }
            p {
                "Leave a field empty to keep its value. A changed scenario has no expected verdict, but its results still have traces."
            }
            div class="fields" { @for setting in variant::adjustable_settings() {
                label {
                    input type="number" name=(setting.name) min="0" max=(setting.max) value=[value(setting.name)]; " " (setting.name)
                }
            } }
        }
    }
}

fn status_section(status: &RunStatus) -> Markup {
    let rows = [
        ("states", status.states.to_string()),
        ("states_per_second", status.states_per_second.to_string()),
        ("depth", status.depth.to_string()),
        ("frontier", status.frontier.to_string()),
        ("seconds", format!("{:.1}", status.seconds)),
    ];
    html! {
        section id="progress" data-running=(status.running) {
            h2 { (status.scenario.unwrap_or_default()) }
            p role="status" { @match (status.running, status.ended) {
                (true, _) => "searching \u{2026}",
                (false, Some(reason)) => { "ended early: " (reason) }
                (false, None) => "complete",
            } }
            dl class="numbers" { @for (name, value) in rows {
                dt { (name.replace('_', " ").replace("per second", "/ s")) } dd data-field=(name) { (value) }
            } }
            @if status.running {
                form method="post" action="/run/cancel" { button type="submit" { "Cancel" } }
            }
            @if let (Some(outcome), Some(name)) = (&status.outcome, status.scenario) {
                @let changed = name.contains(variant::SEPARATOR);
                p { @match (outcome.ok, outcome.complete) {
                    _ if changed => "A changed scenario has no expected verdict.",
                    (true, _) => span class="verdict holds" { "as expected" },
                    (false, false) => span class="verdict unknown" { "not searched exhaustively" },
                    (false, true) => span class="verdict violated" { "NOT as expected" },
                } }
                table class="changes" {
                    thead {
                        tr {
                            @for title in ["property", "expected", "found", "steps"] {
                                th scope="col" { (title) }
                            }
                        }
                    }
                    tbody { @for property in &outcome.properties { tr {
                        th scope="row" { @if ["violated", "reached"].contains(&property.found) {
                            a href=(format!("/trace/{name}/{}", property.name)) { (property.name) }
                        } @else { (property.name) } }
                        td { (property.expected) }
                        td { span class=(format!("verdict {}", property.found)) { (property.found) } }
                        td { @if let Some(steps) = property.steps { (steps) } }
                    } } }
                }
            }
        }
    }
}
