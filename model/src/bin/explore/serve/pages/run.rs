//! The page on which a user asks a question, or searches a recorded scenario.

use std::collections::HashMap;

use maud::{Markup, html};
use redfence_model::world::question::{self, Setting, Values};
use redfence_model::world::scenario::{self, Scenario, Size};

use super::super::run::{RunStatus, STATE_LIMITS, TIME_LIMITS};
use super::{answer, prose, served_page};

/// A form that was not accepted, to be shown again as it was sent.
pub(in super::super) struct Refused<'a> {
    pub(in super::super) reason: &'a str,
    pub(in super::super) form: &'a HashMap<String, String>,
}

/// Renders the status of the latest search of `chosen`, or else of one that is running, and the form.
pub(in super::super) fn page(
    status: &RunStatus,
    of_chosen: Option<&RunStatus>,
    chosen: &Scenario,
    refused: Option<&Refused<'_>>,
) -> Markup {
    let shown = of_chosen.or(status.running.then_some(status));
    served_page(
        "Your question",
        "/run",
        &html! {
            h1 { "Ask the model your own question" }
            @if let Some(refused) = refused { p class="warning" role="alert" { "Not checked: " (prose(refused.reason)) "." } }
            @if let Some(shown) = shown { (answer::section(shown)) }
            @if status.running && shown.is_some_and(|shown| !shown.running) {
                p { a href="/run" { "Another search" } " is running." }
            }
            @if status.running { noscript { meta http-equiv="refresh" content="2"; } }
            p class="lead" {
                "stateright runs the shipped lock through every order of steps and faults within these bounds. It looks "
                "for two holders at once, for tokens out of order, and for a lost update. Each further node, client or "
                "fault makes the search many times larger."
            }
            (form(status, chosen, refused))
            (starting_points(question::base_name(chosen.name)))
        },
    )
}

fn form(status: &RunStatus, chosen: &Scenario, refused: Option<&Refused<'_>>) -> Markup {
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
        form method="post" action="/run" class="question" {
            input type="hidden" name="scenario" value=(question::base_name(chosen.name));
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
                button type="submit" class="primary" disabled[status.running] { "Check" }
                label { "stop after about " input type="number" name="states" min="1" max=(STATE_LIMITS.1) value=(limit("states", status.most_states)); " states" }
                label { "or " input type="number" name="seconds" min="1" max=(TIME_LIMITS.1) value=(limit("seconds", status.most_seconds)); " seconds" }
            }
            p class="keys" { "One search runs at a time. It also ends 30 seconds after this page is closed." }
        }
    }
}

/// Omits the settings that the scenario does not have, such as the TTL of one without clocks.
fn fields(settings: &[Setting], chosen: &Scenario, refused: Option<&Refused<'_>>) -> Markup {
    html! {
        div class="fields" { @for setting in settings { @if let Some(value) = setting.get(&chosen.settings) {
            @let value = refused.and_then(|refused| refused.form.get(setting.name())).unwrap_or(&value);
            label {
                strong { (setting.label()) }
                @match setting.values() {
                    Values::Numbers(min, max) => {
                        // A recorded scenario can exceed what a question may choose.
                        @let max = value.parse().map_or(max, |recorded| max.max(recorded));
                        input type="number" name=(setting.name()) min=(min) max=(max) value=(value);
                    }
                    Values::OfEachNode(_) => { input type="text" name=(setting.name()) size="9" value=(value); }
                    Values::Words(words) => select name=(setting.name()) {
                        @for word in words { option selected[word == value] { (word) } }
                    },
                }
                small { (setting.description()) }
            }
        } } }
    }
}

fn starting_points(current: &str) -> Markup {
    html! {
        h2 { "Search a scenario" }
        p { "Fill the form from a recorded scenario. If you change nothing, the result is compared with its record." }
        form method="get" action="/run" class="run" {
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
