//! The pieces of the diagram.

use maud::{Html, html};

use super::layout::{Layout, colour, display_time, new_violations};
use super::options::Options;
use crate::explorer::trace::{
    Fence, LaneKind, Mark, MarkKind, Message, RESOURCE, STORED_VALUE, Step, Trace, Unit,
};

/// Names of the lanes.
pub(super) fn lane_headings(trace: &Trace, layout: &Layout) -> Html {
    let (clients, nodes) = layout.size();
    let (left, right) = layout.x_range();
    let (base, _) = layout.row(0);
    html! {
        line class="rule" x1=(12) x2=(right) y1=(base - 6) y2=(base - 6) {}
        @for lane in &trace.lanes {
            @let above = if lane.kind == LaneKind::Node { 22 } else { 12 };
            g class=(layout.colour(&lane.id)) {
                text class="lane" x=(layout.x(&lane.id).unwrap_or(left)) y=(base - above) {
                    @if lane.kind == LaneKind::Client { "client " }
                    (lane.id)
                }
            }
        }
        @for node in 0..nodes {
            @for client in 0..clients {
                g class=(colour(client)) {
                    text class="sub" x=(layout.key_x(node, client)) y=(base - 9) { (trace.lanes[client].id) }
                }
            }
        }
    }
}

/// One row for each step, with its number and its sentence.
pub(super) fn rows(trace: &Trace, layout: &Layout, options: Options<'_>) -> Html {
    html! {
        @for step in 0..=trace.steps.len() {
            @let (top, bottom) = layout.row(step);
            g class=(if options.at == Some(step) { "step at" } else { "step" }) data-step=(step)
                data-x=[active_lane(trace, step).map(|lane| layout.x(lane).unwrap_or(layout.client_x(0)))] {
                rect class=(if step > 0 && step % 2 == 0 { "row" } else { "paper" })
                    width=(layout.width) y=(top) height=(bottom - top) {}
                (linked(options, step, sentence(trace, layout, step)))
            }
        }
    }
}

/// The lane on which a step happens, to which a narrow page scrolls. An event that spans all lanes has an
/// empty lane name, and is labelled at the first lane.
fn active_lane(trace: &Trace, number: usize) -> Option<&str> {
    let step = trace.steps.get(number.checked_sub(1)?)?;
    let marked = step.marks.last().map(|mark| &mark.lane);
    let arrived = trace.messages.iter().find(|message| message.arrives == Some(number));
    let changed = step.changes.first().map(|change| &change.lane);
    marked.or(arrived.map(|message| &message.to)).or(changed).map(String::as_str)
}

fn linked(options: Options<'_>, step: usize, inner: Html) -> Html {
    match options.link {
        None => inner,
        Some(link) => html! { a href=(link(step)) { (inner) } },
    }
}

fn sentence(trace: &Trace, layout: &Layout, number: usize) -> Html {
    if number == 0 {
        return html! { text class="faint" x=(if layout.bare { 8 } else { 40 }) y=(layout.y(0) + 4) { "start" } };
    }
    let step = &trace.steps[number - 1];
    let lines = &layout.texts[number - 1];
    let violations: Vec<&String> = new_violations(trace.moment(number - 1), &step.after).collect();
    if layout.bare {
        return html! { text class="faint" x="30" y=(layout.y(number) + 4) text-anchor="end" { (number) } };
    }
    let count = i32::try_from(lines.len() + violations.len()).unwrap_or(1);
    let first = layout.y(number) - (count - 1) * 15 / 2 + 4;
    let y = |line: usize| first + i32::try_from(line).unwrap_or(0) * 15;
    html! {
        text class="faint" x="30" y=(first) text-anchor="end" { (number) }
        @for (index, line) in lines.iter().enumerate() {
            text class=[step.fault.then_some("fault-text")] x="40" y=(y(index)) { (line) }
        }
        @for (index, violation) in violations.iter().enumerate() {
            text class="harm-text" x="40" y=(y(lines.len() + index)) { "\u{2717} violates " (violation) }
        }
    }
}

/// A dashed line for each moment at which time passes.
pub(super) fn ticks(trace: &Trace, layout: &Layout) -> Html {
    let (left, right) = layout.x_range();
    let passes = |number: usize| trace.moment(number).at > trace.moment(number - 1).at;
    html! {
        @for number in (1..=trace.steps.len()).filter(|number| passes(*number)) {
            line class="tick" x1=(left) x2=(right) y1=(layout.y(number)) y2=(layout.y(number)) {}
            text class="faint" x=(right + 6) y=(layout.y(number) + 4) {
                (time(trace, trace.moment(number).at))
            }
        }
    }
}

fn time(trace: &Trace, at: u64) -> String {
    match trace.clock.unit {
        Unit::Microsecond => format!("{} ms", display_time(trace, at)),
        Unit::None | Unit::Tick => format!("t = {at}"),
    }
}

/// A band where there is more than one holder.
pub(super) fn overlaps(layout: &Layout) -> Html {
    let (left, right) = layout.x_range();
    html! {
        @for span in &layout.overlaps {
            @let (top, bottom) = layout.y_range(*span);
            rect class="harm" x=(left) width=(right - left) y=(top) height=(bottom - top) {}
        }
    }
}

/// A band on a client's lane for as long as it is paused.
pub(super) fn pauses(layout: &Layout) -> Html {
    html! {
        @for (client, span) in &layout.pauses {
            @let (top, bottom) = layout.y_range(*span);
            rect class="paused" x=(layout.client_x(*client) - 14) y=(top) width="28" height=(bottom - top) rx="3" {}
        }
    }
}

/// The vertical line of each lane.
pub(super) fn lanes(trace: &Trace, layout: &Layout) -> Html {
    html! {
        @for x in trace.lanes.iter().filter_map(|lane| layout.x(&lane.id)) {
            line class="rule" x1=(x) x2=(x) y1=(layout.row(0).0) y2=(layout.bottom()) {}
        }
    }
}

/// A bar for the lifetime of each key.
pub(super) fn keys(layout: &Layout) -> Html {
    html! {
        @for key in &layout.keys {
            @let (top, bottom) = layout.y_range(key.span);
            @let x = layout.key_x(key.node, key.client);
            g class=(colour(key.client)) {
                rect class="bar" x=(x - 4) y=(top) width="8" height=(bottom - top) {}
                @if let Some(left) = key.left { text class="sub" x=(x) y=(bottom + 12) { "+" (left) } }
            }
        }
    }
}

/// Each lease's validity: a bar on the client's lane, and a frame around its keys.
pub(super) fn validities(layout: &Layout) -> Html {
    html! {
        @for validity in &layout.validities {
            @let (top, bottom) = layout.y_range(validity.span);
            @let own = layout.client_x(validity.client);
            g class=(colour(validity.client)) {
                rect class="bar" x=(own - 8) y=(top) width="16" height=(bottom - top) rx="3" {}
                @if let Some(left) = validity.left { text class="sub" x=(own) y=(bottom + 12) { "+" (left) } }
                @for x in validity.nodes.iter().map(|node| layout.key_x(*node, validity.client)) {
                    rect class="bar validity line" x=(x - 8) y=(top) width="16" height=(bottom - top) rx="3" {}
                }
            }
        }
    }
}

/// An arrow for each message.
pub(super) fn messages(trace: &Trace, layout: &Layout) -> Html {
    html! { @for message in &trace.messages { (arrow(layout, message, label(trace, message))) } }
}

/// A message's label. The token is omitted if the resource does not check it.
fn label<'a>(trace: &Trace, message: &'a Message) -> &'a str {
    let is_ignored = match trace.settings.as_ref().map(|settings| settings.fence) {
        Some(Fence::None) => true,
        Some(Fence::Writes) => message.label.starts_with("read"),
        Some(Fence::LastClaim | Fence::ReadsAndWrites) | None => false,
    };
    match message.label.split_once(", token ") {
        Some((request, _)) if is_ignored && message.to == RESOURCE => request,
        _ => &message.label,
    }
}

fn arrow(layout: &Layout, message: &Message, label: &str) -> Html {
    let Some(from) = layout.x(&message.from) else { return html! {} };
    let Some(to) = layout.x(&message.to) else { return html! {} };
    let owner = [&message.from, &message.to].map(|lane| layout.colour(lane)).concat();
    let top = layout.y(message.sent);
    let direction = if to > from { 1 } else { -1 };
    let late = if message.late { "line late" } else { "line" };
    let end = message.arrives.or(message.lost).map(|step| layout.y(step));
    html! {
        g class=(owner) {
            title { (message.from) " to " (message.to) ": " (label) }
            @match (message.arrives, end) {
                (Some(_), Some(y)) => {
                    line class=(late) x1=(from) y1=(top) x2=(to - direction * 2) y2=(y) {}
                    (arrowhead(from, top, to, y))
                    @if to_resource(layout, message) {
                        @let label_width = width(label) * 9 / 10;
                        rect class="pill" x=(to - 16 - label_width) y=(y - 15) width=(label_width + 4) height="14" rx="3" {}
                        text class="faint" x=(to - 14) y=(y - 4) text-anchor="end" { (label) }
                    }
                }
                (None, Some(y)) => {
                    @let (x, y) = ((from + to) / 2, (top + y) / 2);
                    line class="line open" x1=(from) y1=(top) x2=(x) y2=(y) {}
                    path class="line" d=(format!("M {} {} l 8 8 m 0 -8 l -8 8", x - 4, y - 4)) {}
                }
                _ => {
                    line class="line open" x1=(from) y1=(top) x2=(from + direction * 34) y2=(top + 14) {}
                }
            }
        }
    }
}

/// Whether a message goes to the resource. Only those arrows have a visible label.
fn to_resource(layout: &Layout, message: &Message) -> bool {
    layout.colour(&message.to).is_empty() && !layout.is_node(&message.to)
}

/// The head of an arrow, turned along it.
fn arrowhead(from: i32, top: i32, to: i32, bottom: i32) -> Html {
    let dx = f64::from(to - from);
    let dy = f64::from(bottom - top);
    let angle = dy.atan2(dx).to_degrees().round();
    html! {
        path class="head" d="M 0 0 l -9 -4 l 0 8 z" transform=(format!("translate({to} {bottom}) rotate({angle})")) {}
    }
}

/// Faults, wins, refusals, violations and stored values.
pub(super) fn marks(trace: &Trace, layout: &Layout) -> Html {
    html! {
        @for step in &trace.steps {
            g data-step=(step.number) {
                @for mark in &step.marks { (mark_at(layout, mark, layout.y(step.number))) }
                (value(layout, step))
            }
        }
    }
}

fn mark_at(layout: &Layout, mark: &Mark, y: i32) -> Html {
    let (left, right) = layout.x_range();
    let Some(x) = layout.x(&mark.lane) else {
        return html! {
            line class="harm-line" x1=(left) x2=(right) y1=(y) y2=(y) {}
            (text_label(left + 6, y - 9, &mark.text, "mark harm-text"))
        };
    };
    html! {
        @match mark.kind {
            MarkKind::Fault => {
                path class="fault outlined" d=(format!("M {} {} l 9 -16 l 9 16 z", x - 9, y + 7)) {}
                (text_label(x + 17, y, &mark.text, "mark fault-text"))
            }
            MarkKind::Wins => g class=(layout.colour(&mark.lane)) {
                circle class="bar" cx=(x) cy=(y) r="6" {}
                (text_label(x + 12, y + 15, &mark.text, "mark"))
            },
            MarkKind::Begins => g class=(layout.colour(&mark.lane)) { circle class="bar" cx=(x) cy=(y) r="4" {} },
            MarkKind::Fails | MarkKind::Ends => g class=(layout.colour(&mark.lane)) {
                path class="line" d=(format!("M {} {} h 16", x - 8, y)) {}
                (text_label(x + 12, y + 15, &mark.text, "mark"))
            },
            MarkKind::KeyEnds => {}
            MarkKind::Refused => {
                circle class="harm-line" cx=(x) cy=(y) r="7" {}
                path class="harm-line" d=(format!("M {} {} l 10 -10", x - 5, y + 5)) {}
                (text_label(x + 11, y, &mark.text, "mark"))
            }
            MarkKind::Violation => {
                path class="harm-line" d=(format!("M {} {} l 14 14 m 0 -14 l -14 14", x - 7, y - 7)) {}
                (text_label(x - 8 - width(&mark.text), y + 15, &mark.text, "mark harm-text"))
            }
        }
    }
}

/// The stored value, if this step is an accepted write.
fn value(layout: &Layout, step: &Step) -> Html {
    html! {
        @for change in step.changes.iter().filter(|change| change.field == STORED_VALUE) {
            @if let Some(x) = layout.x(&change.lane) {
                (text_label(x + 12, layout.y(step.number), &format!("value {} \u{2192} {}", change.before, change.after), "mark"))
            }
        }
    }
}

/// A label on an opaque background.
fn text_label(x: i32, y: i32, text: &str, class: &str) -> Html {
    html! {
        rect class="pill" x=(x - 2) y=(y - 8) width=(width(text) + 4) height="15" rx="3" {}
        text class=(class) x=(x) y=(y + 4) { (text) }
    }
}

/// Estimates the width of a text in pixels.
fn width(text: &str) -> i32 {
    i32::try_from(text.chars().count()).unwrap_or(0) * 13 / 2
}
