//! Draws a trace as a space-time diagram, with one lane per participant and time running downwards.
//!
//! On each node, a key is a bar, and its owner's lease is a dashed frame around it. A frame without a bar is
//! a holder that has lost the key. Two clients' frames side by side violate mutual exclusion.

mod layout;
mod legend;
mod options;
mod parts;

use std::ops::Range;

use maud::{Html, html};

use crate::explorer::trace::Trace;
pub use layout::default_title;
use layout::{LANE_HEADING_HEIGHT, Layout};
pub use options::Options;

/// Renders the diagram as a standalone SVG document.
pub fn svg(trace: &Trace, options: Options<'_>) -> String {
    let picture = picture(trace, options).into_string();
    format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n{picture}\n")
}

/// Renders the diagram as an inline SVG element.
pub fn picture(trace: &Trace, options: Options<'_>) -> Html {
    let layout = Layout::new(trace, options);
    let content = html! {
        title { (layout.title.join(" ")) }
        desc { (description(trace)) }
        (background(&layout))
        @if !options.bare { (legend::heading(trace, &layout)) }
        (parts::lane_headings(trace, &layout))
        (steps(trace, &layout, options))
    };
    slice(&layout, "rf", role(options), 0..layout.height, &content)
}

/// The diagram in horizontal slices, so that a page can keep the lane headings in place and reveal the steps.
///
/// Everything that belongs to one step has a `data-step` attribute. Bars and arrows span several steps: they
/// are inside `svg.spans`, which clips them at its height.
pub fn sliced(trace: &Trace, options: Options<'_>) -> Html {
    let layout = Layout::new(trace, options);
    let (start, _) = layout.row(0);
    let top = start - LANE_HEADING_HEIGHT;
    let sentences = if options.bare { 0 } else { layout::SENTENCE_WIDTH };
    let body = html! { desc { (description(trace)) } (background(&layout)) (steps(trace, &layout, options)) };
    html! {
        div class="slices" style=(format!("--width: {}px; --sentences: {sentences}px", layout.width)) {
            @if !options.bare {
                (slice(&layout, "rf legend", "group", 0..top, &legend::heading(trace, &layout)))
            }
            (slice(&layout, "rf headings", "group", top..start, &parts::lane_headings(trace, &layout)))
            (slice(&layout, "rf rows", role(options), start..layout.height, &body))
        }
    }
}

fn slice(layout: &Layout, class: &str, role: &str, rows: Range<i32>, content: &Html) -> Html {
    let width = layout.width;
    let height = rows.end - rows.start;
    html! {
        svg xmlns="http://www.w3.org/2000/svg" class=(class) role=(role)
            viewBox=(format!("0 {} {width} {height}", rows.start)) width=(width) height=(height) { (content) }
    }
}

/// The diagram's ARIA role. A diagram with links is a `group`, because screen readers do not announce links
/// inside an `img`.
fn role(options: Options<'_>) -> &'static str {
    if options.link.is_some() { "group" } else { "img" }
}

fn background(layout: &Layout) -> Html {
    html! {
        style { (Html::from_already_escaped_const(include_str!("style.css"))) }
        rect class="paper" width=(layout.width) height=(layout.height) {}
    }
}

/// Everything below the lane headings.
fn steps(trace: &Trace, layout: &Layout, options: Options<'_>) -> Html {
    html! {
        (parts::rows(trace, layout, options))
        (parts::lanes(trace, layout))
        svg class="spans" width=(layout.width) height=(layout.height) {
            (parts::ticks(trace, layout))
            (parts::overlaps(layout))
            (parts::pauses(layout))
            (parts::keys(layout))
            (parts::validities(layout))
            (parts::messages(trace, layout))
        }
        (parts::marks(trace, layout))
    }
}

/// The diagram's description for screen readers.
fn description(trace: &Trace) -> String {
    let lanes: Vec<&str> = trace.lanes.iter().map(|lane| lane.id.as_str()).collect();
    let end = match trace.first_violation() {
        None => "nothing is violated".into(),
        Some(step) => format!("violated from step {step}: {}", trace.moment(step).violated.join(", ")),
    };
    format!("Space-time diagram of {} steps with lanes {}; {end}.", trace.steps.len(), lanes.join(", "))
}
