//! The title of a diagram, and the legend of the symbols that it uses.

use maud::{Html, html};

use super::layout::{Layout, TITLE_LINE_HEIGHT};
use crate::explorer::trace::{Trace, Unit};

/// The space for a symbol, and the approximate width of a letter of its explanation.
const SYMBOL_WIDTH: usize = 21;
const CHAR_WIDTH: usize = 6;
const GAP: usize = 12;

/// Title and legend.
pub(super) fn heading(trace: &Trace, layout: &Layout) -> Html {
    let offset = |line: usize| i32::try_from(line).unwrap_or(0) * TITLE_LINE_HEIGHT;
    html! {
        @for (index, line) in layout.title.iter().enumerate() {
            text class="title" x="12" y=(22 + offset(index)) { (line) }
        }
        g transform=(format!("translate(12 {})", 34 + offset(layout.title.len() - 1))) {
            (legend(trace, layout))
        }
    }
}

fn legend(trace: &Trace, layout: &Layout) -> Html {
    let block = |class: &str| html! { g class="a" { rect class=(class) width="16" height="14" rx="3" {} } };
    let symbols = [
        (true, "valid lease", block("bar")),
        (true, "key on a node", html! { g class="a" { rect class="bar" x="8" width="8" height="14" {} } }),
        (true, "keys behind a lease", block("bar validity line")),
        (
            trace.steps.iter().any(|step| step.fault),
            "fault",
            html! { path class="fault" d="M 2 13 l 7 -13 l 7 13 z" {} },
        ),
        (!layout.pauses.is_empty(), "paused", block("paused")),
        (!layout.overlaps.is_empty(), "two holders", block("harm")),
    ];
    let mut x = 0;
    let mut entries = Vec::new();
    for (_, text, symbol) in symbols.into_iter().filter(|(is_used, ..)| *is_used) {
        entries.push(html! {
            g transform=(format!("translate({x} 0)")) {
                (symbol) text class="faint" x=(SYMBOL_WIDTH) y="11" { (text) }
            }
        });
        x += SYMBOL_WIDTH + text.len() * CHAR_WIDTH + GAP;
    }
    let time = match trace.clock.unit {
        Unit::None => "no clocks: keys may expire at any time",
        Unit::Tick => "+n: ticks left at the end",
        Unit::Microsecond => "+n: milliseconds left at the end",
    };
    html! { @for entry in entries { (entry) } text class="faint" x=(x) y="11" { (time) } }
}
