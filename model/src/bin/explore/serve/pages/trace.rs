//! The page of one trace: its diagram, the current state, and the alternative next steps.

use axum::http::StatusCode;
use maud::{Html, html};
use redfence_model::explorer::trace::{Change, Choice, Trace, choices};
use redfence_model::explorer::{report, tour};
use redfence_model::world::{Hint, Kind, Property, Settings, question, scenario};

use super::super::error::PageError;
use super::super::graphs::Knowledge;
use super::super::selection::{PathSource, SelectedTrace, question_url};
use super::matrix::repaired_scenario;
use super::states::Position;
use super::stepper::{self, Pane, StepLinks, stepper};
use super::{prose, served_page};

/// Renders the trace at step `at`, by default the last. A fork also shows the trace that it came from.
pub(in super::super) fn page(
    selected: &SelectedTrace,
    at: Option<usize>,
    origin: Option<&SelectedTrace>,
    knowledge: &Knowledge<'_>,
) -> Result<Html, PageError> {
    let last = selected.len();
    let at = at.unwrap_or(last);
    if at > last {
        return Err(PageError::new(
            StatusCode::NOT_FOUND,
            format!("there is no step {at}: the trace has {last} steps"),
        )
        .with_suggestions(vec![(format!("step {last}"), selected.url_at(last))]));
    }
    let possible = choices(&selected.scenario, &selected.path[..at])?;
    let position = Position::new(selected, at, knowledge);
    let introduction = position.introduction()?;
    let drawing = position.drawing(&possible)?;
    let trace = &selected.trace;
    let link = |step: usize| selected.url_at(step);
    let pane =
        Pane { notes: (0..=last).map(|at| property_badges(selected, at)).collect(), ..Pane::single(trace) };
    let title = format!("{} step {at}", subject(&selected.scenario));
    Ok(served_page(
        &title,
        "",
        &html! {
            h1 class="small" { (heading(selected)) }
            div class="story" {
                div {
                    (stepper(&[pane], Some(StepLinks { at, link: &link })))
                    @if let Some(origin) = origin { (fork_origin(selected, origin)) }
                }
                div class="panel" {
                    section id="introduction" data-follows { (introduction) }
                    (next_steps(selected, at, &possible, &position))
                    section id="nearby" data-follows { (drawing) }
                    (differences(trace, at))
                    (links(selected))
                }
            }
            (state_tables(trace, at))
            (collapsed_table(trace, at, &link))
        },
    ))
}

/// A question in words, or the name of a recorded scenario.
fn subject(scenario: &scenario::Scenario) -> &'static str {
    if question::is_question(scenario.name) { scenario.shows } else { scenario.name }
}

fn heading(selected: &SelectedTrace) -> Html {
    let name = selected.scenario.name;
    html! {
        @match selected.source {
            PathSource::Shortest(property) => {
                (subject(&selected.scenario).trim_end_matches('?'))
                (if selected.is_shortest { ": shortest trace that " } else { ": a trace that " }) (goal(property))
            }
            PathSource::Chosen(Some(property)) => {
                (name) ": what if? "
                small {
                    "forked from " a href=(format!("/trace/{name}/{}", property.name())) {
                        "the trace that " (goal(property))
                    }
                }
            }
            PathSource::Chosen(None) if question::is_question(name) => (question::in_words(&selected.scenario)),
            PathSource::Chosen(None) => {
                (name) ": step by step " small { (question::size_in_words(&selected.scenario.settings)) }
            },
        }
    }
}

/// Completes "a trace that".
fn goal(property: Property) -> Html {
    prose(&report::looked_for(property.as_str(), property.kind()))
}

/// The trace that a fork comes from, with the last step they share marked.
fn fork_origin(selected: &SelectedTrace, origin: &SelectedTrace) -> Html {
    let shared = selected.path.iter().zip(&origin.path).take_while(|(one, other)| one == other).count();
    html! {
        section {
            h2 { "The trace it was forked from" @if shared < origin.len() { ", after step " (shared) } }
            ol class="origin" { @for step in &origin.trace.steps {
                li class=[(step.number > shared).then_some("other-way")] {
                    a href=(origin.url_at(step.number)) { (step.sentence) }
                    @for name in &step.after.violated { " " span class="verdict violated" { (name) } }
                }
            } }
        }
    }
}

/// The properties that still hold after a step, and those that it reaches.
fn property_badges(selected: &SelectedTrace, at: usize) -> Html {
    let violated = &selected.trace.moment(at).violated;
    let step = at.checked_sub(1).map(|index| &selected.trace.steps[index]);
    let expect = selected.scenario.expect.iter().map(|expect| expect.property);
    let always = expect.filter(|property| property.kind() == Kind::Always).map(Property::name);
    let has_unwritten_value =
        selected.trace.moment(at).resource.is_some() && !stepper::writes_value(&selected.trace);
    html! {
        @if has_unwritten_value { (stepper::value_badge(&selected.trace, at)) }
        @for name in always.filter(|name| !violated.contains(name)) {
            span class="verdict holds" { "\u{2713} " (name) } " "
        }
        @for name in step.map(|step| &step.reached).into_iter().flatten() {
            span class="verdict reached" { "reached: " (name) } " "
        }
    }
}

pub(super) fn differences(trace: &Trace, at: usize) -> Html {
    let changes: &[Change] = at.checked_sub(1).map_or(&[], |index| &trace.steps[index].changes);
    html! {
        section id="changes" data-follows {
            h2 { "What this step changed" }
            @if at == 0 {
                p { "No step has been taken yet." }
            } @else if changes.is_empty() {
                p { "No field changed. Messages in flight are shown in the diagram." }
            } @else {
                table class="changes" {
                    thead {
                        tr {
                            @for title in ["whose", "what", "before", "after"] { th scope="col" { (title) } }
                        }
                    }
                    tbody { @for change in changes {
                        tr {
                            th scope="row" { (change.lane) } td { (field_label(&change.field)) } td { (change.before) } td { ins { (change.after) } }
                        }
                    } }
                }
            }
        }
    }
}

fn next_steps(selected: &SelectedTrace, at: usize, possible: &[Choice], position: &Position<'_>) -> Html {
    let taken = selected.path.get(at);
    html! {
        section id="choices" data-follows {
            h2 { "What can happen next" }
            (position.summary())
            @if possible.is_empty() { p { "No further step is possible." } }
            ol class="choices" {
                @for choice in possible {
                    @let is_taken = taken == Some(&choice.action);
                    li class=[choice.fault.then_some("fault")] {
                        @if is_taken {
                            a href=(selected.url_at(at + 1)) data-go=(at + 1) { (choice.sentence) } small { " \u{2014} happened here" }
                        } @else {
                            a href=(selected.fork(at, &[choice.action])) { (choice.sentence) }
                        }
                        div { (position.marks_after(choice.action)) }
                    }
                }
            }
            @if !possible.is_empty() {
                p class="keys scripted" { "The keys " kbd { "1" } "\u{2013}" kbd { "9" } " also choose a step." }
            }
        }
    }
}

fn links(selected: &SelectedTrace) -> Html {
    let all = scenario::everything();
    let name = selected.scenario.name;
    let trace_id = selected.trace_id();
    let compare = |other: &str| format!("/compare?a={trace_id}&b={other}");
    let failure = repaired_scenario(name, &all);
    html! {
        section {
            h2 { "Beside it" }
            ul class="links" {
                @for lesson in tour::lessons().filter(|lesson| lesson.sides.iter().any(|side| side.scenario == name)) {
                    li { "lesson: " (super::tour::link(lesson)) }
                }
                @for repair in all.iter().filter(|other| repaired_scenario(other.name, &all) == Some(name)) {
                    li { a href=(compare(repair.name)) { "the same steps in " (repair.name) } }
                }
                @if let Some(failure) = failure {
                    li { a href=(format!("/scenarios#{failure}")) { "repairs " (failure) } }
                }
                @if let PathSource::Chosen(Some(property)) = selected.source && selected.len() > 0 {
                    li {
                        a href=(format!("/compare?a={name}/{}&b={trace_id}", property.name())) {
                            "side by side with the trace it was forked from"
                        }
                    }
                }
                li { "take it away: "
                    a href=(selected.export("json")) download { "JSON" } ", "
                    a href=(selected.export("svg")) download { "SVG" } ", "
                    a href=(selected.export("html")) download { "one HTML file" } }
                li { a href=(question_url(name)) { "search this scenario" } }
            }
            p class="keys" { (stepper::keys()) }
            (assumptions(&selected.trace, Some(&selected.scenario.settings)))
        }
    }
}

/// The trace's assumptions, in a collapsed section. A trace file does not record the model's `settings`.
pub(super) fn assumptions(trace: &Trace, settings: Option<&Settings>) -> Html {
    html! {
        details { summary { "What is assumed" }
            dl {
                @if let Some(settings) = settings {
                    dt { "size" } dd {
                        "nodes: " (settings.nodes) ", clients: " (settings.clients)
                        ", attempts per client: " (settings.attempts)
                    }
                }
                @for assumption in &trace.assumptions { dt { (assumption.name) } dd { (assumption.value) } }
            }
            @if let Some(settings) = settings { (explanation(settings)) }
        }
    }
}

/// Explains the terms in the assumptions of a scenario.
fn explanation(settings: &Settings) -> Html {
    html! {
        p class="keys" {
            "The number after a fault says how often it may occur."
            @if settings.hint != Hint::Best {
                " A hint is a lower bound for the token, which a client may send with its request."
            }
            @if let Some(max_clock) = settings.max_clock() {
                " A tick is one millisecond. A lease is shorter than the TTL by the margin. A client's clock counts "
                "from the start of its attempt. To keep the search finite, it stops at " (max_clock) ", which no "
                "timer exceeds, and returns to 0 when the client has no lease and waits for no reply."
            }
        }
    }
}

/// Tables of the whole state after step `at`, in which the fields that this step changed are highlighted.
pub(super) fn state_tables(trace: &Trace, at: usize) -> Html {
    let fields = trace.moment(at).fields();
    let changes: &[Change] = at.checked_sub(1).map_or(&[], |index| &trace.steps[index].changes);
    let changed =
        |lane: &str, field: &str| changes.iter().any(|change| change.lane == lane && change.field == field);
    html! {
        section id="state" data-follows {
            h2 { "Everything after step " (at) }
            div class="cards" {
                @for lane in &trace.lanes {
                    @let lane_fields = fields.iter().filter(|(lane_id, _, _)| *lane_id == lane.id);
                    table class="card" {
                        caption { (lane.id) }
                        tbody { @for (_, field, value) in lane_fields {
                            tr class=[changed(&lane.id, field).then_some("changed")] {
                                th scope="row" { (field_label(field)) }
                                td { @if changed(&lane.id, field) { ins { (value) } } @else { (value) } }
                            }
                        } }
                    }
                }
            }
        }
    }
}

/// The label shown for a field. Stored traces identify changed fields by name, so the names
/// themselves cannot change.
fn field_label(field: &str) -> &str {
    match field {
        "does" => "state",
        "pace" => "execution",
        "number" => "counter",
        "largest number" => "largest counter",
        "silent for" => "restart delay",
        other => other,
    }
}

/// The table of steps, in a collapsed section.
pub(super) fn collapsed_table(trace: &Trace, at: usize, link: &dyn Fn(usize) -> String) -> Html {
    html! {
        details class="table-form" {
            summary { "The diagram as a table" }
            div id="table" data-follows { (table(trace, Some(at), Some(link))) }
        }
    }
}

/// A table of the steps, as a text alternative to the diagram.
pub(in super::super) fn table(
    trace: &Trace,
    at: Option<usize>,
    link: Option<&dyn Fn(usize) -> String>,
) -> Html {
    let timed = trace.clock.ttl.is_some();
    html! {
        div class="wide" { table class="steps" {
            thead { tr {
                th scope="col" { "step" }
                @if timed { th scope="col" { "time" } }
                th scope="col" { "what happens" }
                th scope="col" { "sent" }
                th scope="col" { "holders" }
                th scope="col" { "whose keys" }
                th scope="col" { "violated" }
            } }
            tbody { @for (number, moment) in trace.moments().enumerate() {
                tr class=[(at == Some(number)).then_some("at")] {
                    th scope="row" { @match link {
                        Some(link) => a href=(link(number)) data-go=(number) { (number) },
                        None => (number),
                    } }
                    @if timed { td { (moment.at) } }
                    td { @match number.checked_sub(1).map(|index| &trace.steps[index]) {
                        Some(step) => (step.sentence),
                        None => "start",
                    } }
                    td { @for message in trace.messages.iter().filter(|message| message.sent == number && number > 0) {
                        span class="sent" { (message.from) " \u{2192} " (message.to) ": " (message.label)
                            @match (message.arrives, message.lost) {
                                (Some(step), _) => { " (arrives at step " (step) ")" }
                                (None, Some(step)) => { " (lost at step " (step) ")" }
                                (None, None) => " (still in flight)",
                            }
                        }
                    } }
                    td { @for client in moment.clients.iter().filter(|client| client.in_validity) {
                        span class="sent" { (client.lane)
                            @if let Some(left) = client.validity_left { " for " (left) }
                            @if let Some(token) = client.token { ", token " (token) } }
                    } }
                    td { @for node in &moment.nodes { @if let Some(key) = &node.key {
                        span class="sent" {
                            (node.lane) ": " (key.client) @if let Some(left) = key.left { " for " (left) }
                        }
                    } } }
                    td { (moment.violated.join(", ")) }
                }
            } }
        } }
    }
}
