//! The page on which a user asks a question, or searches a recorded scenario.

use std::collections::HashMap;

use maud::{Html, html};
use redfence_model::world::question::{self, Setting, Values};
use redfence_model::world::scenario::{self, Scenario, Size};

use super::super::run::{RunStatus, STATE_LIMITS, TIME_LIMITS};
use super::super::selection::question_url;
use super::{answer, prose, served_page};

/// A form that was not accepted, to be shown again as it was sent.
pub(in super::super) struct Refused<'a> {
    pub(in super::super) reason: &'a str,
    pub(in super::super) form: &'a HashMap<String, String>,
}

/// Renders the form of `chosen`, below its latest search. A refused form asks another question, and has no answer.
pub(in super::super) fn page(status: &RunStatus, chosen: &Scenario, refused: Option<&Refused<'_>>) -> Html {
    let has_answer = status.scenario.is_some() && refused.is_none();
    let is_searching = has_answer && status.running;
    let hidden_search = if status.running && !has_answer { status.scenario } else { None };
    let other_search = status.other_search.or(hidden_search);
    let lock =
        if chosen.is_shipped() { "the shipped lock" } else { "a deliberately wrong variant of the lock" };
    served_page(
        "Your question",
        "/run",
        &html! {
            h1 { "Ask the model your own question" }
            @if let Some(refused) = refused { p class="warning" role="alert" { "Not checked: " (prose(refused.reason)) "." } }
            @if let Some(other) = other_search {
                p id="other-search" role="status" {
                    a href=(question_url(other)) { "Another search" } " is running. Wait for its end, or cancel it there."
                }
            }
            @if has_answer {
                (answer::section(status))
                p id="form-changed" class="warning" hidden {
                    "The form has changed, and the answer above does not apply to it. Press Check for its answer."
                }
            }
            @if is_searching { noscript { meta http-equiv="refresh" content="2"; } }
            p class="lead" {
                "stateright runs " (lock) " through every order of steps and faults within these bounds. It looks "
                "for two holders at once, for tokens out of order, and for a lost update. Each further node, client or "
                "fault makes the search many times larger."
            }
            (base_scenario(chosen))
            (form(status, chosen, refused))
            (starting_points(question::base_name(chosen.name)))
        },
    )
}

/// The recorded scenario from which the question starts, and those of its settings that have no field.
fn base_scenario(chosen: &Scenario) -> Html {
    let Ok(base) = scenario::find(question::base_name(chosen.name)) else { return html! {} };
    let hidden = question::hidden_settings(&chosen.settings);
    html! {
        section id="base" class="warning" {
            p {
                "This question starts from the recorded scenario "
                a href=(format!("/scenarios#{}", base.name)) { (base.name) } " (" (prose(base.shows)) "). "
                @if hidden.is_empty() { "The form shows all its settings." } @else { "These settings apply too, and have no field:" }
            }
            @if !hidden.is_empty() { dl { @for (name, value) in &hidden { dt { (name) } dd { (value) } } } }
            p { a href="/run" { "Start from redfence as it ships instead" } }
        }
    }
}

fn form(status: &RunStatus, chosen: &Scenario, refused: Option<&Refused<'_>>) -> Html {
    let is_fault = |setting: &Setting| matches!(setting, Setting::Fault(_));
    let (faults, lock): (Vec<_>, Vec<_>) = Setting::COMMON.into_iter().partition(is_fault);
    let others: Vec<_> = Setting::all().filter(|setting| !Setting::COMMON.contains(setting)).collect();
    let usual = question::find(question::CUSTOM).map(|custom| custom.settings).unwrap_or(chosen.settings);
    let is_in_use =
        |setting: &Setting| refused.is_some() || setting.get(&chosen.settings) != setting.get(&usual);
    let limit = |name: &str, last: u64| {
        let sent = refused.and_then(|refused| refused.form.get(name));
        sent.cloned().unwrap_or(last.to_string())
    };
    html! {
        // After Back, a browser would otherwise restore the fields of the next question below this one's answer.
        form method="post" action="/run" class="question" autocomplete="off" {
            input type="hidden" name="scenario" value=(chosen.name);
            h2 { "The lock and the store" }
            (fields(&lock, chosen, refused))
            h2 { "How often each fault may happen" }
            (fields(&faults, chosen, refused))
            details open[others.iter().any(is_in_use)] {
                summary { "Other faults and bounds" }
                p class="keys" {
                    "A joiner is a client that rejoins a restarted node. An agent acts on another client's lease by its "
                    "owner value, and only recorded scenarios have one."
                }
                (fields(&others, chosen, refused))
            }
            p class="run" {
                button type="submit" class="primary" disabled[status.running && refused.is_none()] { "Check" }
                label { "stop after about " input type="number" name="states" min="1" max=(STATE_LIMITS.1) value=(limit("states", status.most_states)) required; " states" }
                label { "or " input type="number" name="seconds" min="1" max=(TIME_LIMITS.1) value=(limit("seconds", status.most_seconds)) required; " seconds" }
            }
            p class="keys" {
                "If the search of a question is cut short, random runs take the remaining time. One search runs at a time, "
                "and it ends 30 seconds after its page is closed."
            }
        }
    }
}

/// Omits the settings that the scenario does not have, such as the TTL of one without clocks.
fn fields(settings: &[Setting], chosen: &Scenario, refused: Option<&Refused<'_>>) -> Html {
    html! {
        div class="fields" { @for setting in settings { @if let Some(value) = setting.get(&chosen.settings) {
            @let value = refused.and_then(|refused| refused.form.get(setting.name())).unwrap_or(&value);
            label {
                strong { (setting.label()) }
                @match setting.values() {
                    Values::Numbers(min, max) => {
                        // A recorded scenario can exceed what a question may choose.
                        @let max = value.parse().map_or(max, |recorded| max.max(recorded));
                        input type="number" name=(setting.name()) min=(min) max=(max) value=(value) required;
                    }
                    Values::OfEachNode(_) => { input type="text" name=(setting.name()) size="9" value=(value) required; }
                    Values::Words(words) => select name=(setting.name()) {
                        @for word in words { option selected[word == value] { (word) } }
                    },
                }
                small { (setting.description()) }
            }
        } } }
    }
}

fn starting_points(current: &str) -> Html {
    html! {
        h2 { "Search a scenario" }
        p { "Fill the form from a recorded scenario. If you change nothing, the result is compared with its record." }
        form method="get" action="/run" class="run" autocomplete="off" {
            select name="scenario" aria-label="Scenario" {
                option value=(question::CUSTOM) { (question::CUSTOM) " (redfence as it ships)" }
                @for scenario in scenario::everything() {
                    option value=(scenario.name) selected[current == scenario.name] {
                        (scenario.name)
                        @if scenario.size == Size::Full { " (long)" }
                    }
                }
            }
            button type="submit" { "Fill the form" }
        }
    }
}
