//! The stepper: the diagrams of one or two traces, with one set of controls.
//!
//! The markup shows every diagram whole. `stepper.js` then hides what comes after the current step.

use maud::{Html, html};
use redfence_model::explorer::draw::{Options, sliced};
use redfence_model::explorer::trace::{STORED_VALUE, Trace, stored_value};

/// A trace in a stepper.
pub(super) struct Pane<'a> {
    pub(super) trace: &'a Trace,
    /// A heading that distinguishes this pane from the other one.
    pub(super) heading: Option<Html>,
    /// For each step from 0, what to show beside the stored value. May be empty.
    pub(super) notes: Vec<Html>,
    /// The trace shows a repair, so a property that it violates is one that the repair does not claim.
    pub(super) is_repair: bool,
}

impl<'a> Pane<'a> {
    /// The only pane of a stepper, without notes.
    pub(super) fn single(trace: &'a Trace) -> Self {
        Self { trace, heading: None, notes: Vec::new(), is_repair: false }
    }
}

/// The step that a page's address selects, and the address of each step.
#[derive(Clone, Copy)]
pub(super) struct StepLinks<'a> {
    pub(super) at: usize,
    pub(super) link: &'a dyn Fn(usize) -> String,
}

/// Renders the stepper. Without `step_links`, it begins at step 0 and keeps the current step in the URL's
/// fragment.
pub(super) fn stepper(panes: &[Pane<'_>], step_links: Option<StepLinks<'_>>) -> Html {
    let last = panes.iter().map(|pane| pane.trace.steps.len()).max().unwrap_or(0);
    let at = step_links.map_or(last, |step_links| step_links.at);
    let options = Options { link: step_links.map(|it| it.link), bare: panes.len() > 1, ..Options::default() };
    html! {
        section class="stepper" aria-label="Steps" data-at=[step_links.map(|_| at)] {
            @if step_links.is_none() {
                div class="anchors" { @for step in 0..=last { span id=(format!("step-{step}")) {} } }
            }
            div class="controls" {
                button type="button" name="play" title="Play or pause (p)" disabled[last == 0] { "Play" }
                (button("first", "\u{ab}", "First step (Home)"))
                (button("previous", "\u{2039}", "Previous step (left arrow)"))
                (button("next", "\u{203a}", "Next step (right arrow)"))
                (button("last", "\u{bb}", "Last step (End)"))
                button type="button" name="event" title="Next acquisition, fault or violation (n)" {
                    "Next event"
                }
                input class="slider" type="range" min="0" max=(last) value=(at) aria-label="Step";
                strong class="position" { "step " (at) " of " (last) }
            }
            div class="panes" { @for it in panes { (pane(it, at.min(it.trace.steps.len()), options)) } }
        }
    }
}

fn button(name: &str, sign: &str, label: &str) -> Html {
    html! { button type="button" name=(name) title=(label) aria-label=(label) { (sign) } }
}

/// Whether the trace records a write of the stored value. The stepper then shows that value.
pub(super) fn writes_value(trace: &Trace) -> bool {
    trace.steps.iter().flat_map(|step| &step.changes).any(|change| change.field == STORED_VALUE)
}

pub(super) fn value_badge(trace: &Trace, at: usize) -> Html {
    html! { span class="fact value" { "Stored value " b { (stored_value(trace, at)) } } " " }
}

fn pane(Pane { trace, heading, notes, is_repair }: &Pane<'_>, at: usize, options: Options<'_>) -> Html {
    let has_value = writes_value(trace);
    html! {
        section class="pane" {
            header { @if let Some(heading) = heading { (heading) } }
            div class="frames" aria-live="polite" {
                @for (number, moment) in trace.moments().enumerate() {
                    @let step = number.checked_sub(1).map(|index| &trace.steps[index]);
                    @let is_event = step.is_some_and(|step| !step.marks.is_empty() || !step.reached.is_empty());
                    div class=(if number == at { "frame at" } else { "frame" }) data-event[is_event] {
                        p class="sentence" { @match step {
                            Some(step) => { span class="ordinal" { (number) } " " (step.sentence) },
                            None => "Nothing has happened yet.",
                        } }
                        p class="standing" {
                            @if has_value { (value_badge(trace, number)) }
                            @for name in &moment.violated {
                                @if *is_repair {
                                    span class="verdict unknown" { (name) " is not repaired" } " "
                                } @else {
                                    span class="verdict violated" { "\u{2717} " (name) " violated" } " "
                                }
                            }
                            @if let Some(note) = notes.get(number) { (note) }
                        }
                    }
                }
            }
            div class="scroller" tabindex="0" role="group" aria-label="Diagram" {
                (sliced(trace, Options { at: Some(at), ..options }))
            }
        }
    }
}

/// Lists the stepper's keys.
pub(super) fn keys() -> Html {
    html! {
        kbd { "\u{2190}" } " " kbd { "\u{2192}" } " step, " kbd { "Home" } " " kbd { "End" } " first and last step, "
        kbd { "n" } " next event, " kbd { "p" } " play or pause"
    }
}
