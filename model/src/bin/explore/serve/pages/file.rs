//! The page of a trace file. It offers no alternative steps, because there is no model to compute them.

use axum::http::StatusCode;
use maud::{Html, html};

use super::super::error::PageError;
use super::served_page;
use super::stepper::{Pane, StepLinks, stepper};
use super::trace::{assumptions, collapsed_table, differences, state_tables};
use crate::file::TraceFile;

/// Renders a trace file at step `at`, by default the last.
pub(in super::super) fn page(
    files: &[TraceFile],
    number: usize,
    at: Option<usize>,
) -> Result<Html, PageError> {
    let file = number.checked_sub(1).and_then(|index| files.get(index)).ok_or_else(|| {
        let count = files.len();
        let text =
            format!("there is no file {number}: {count} were given with `explore serve --trace FILE..`");
        let suggestions =
            files.iter().enumerate().map(|(index, file)| (file.name.clone(), address(index + 1, None)));
        PageError::new(StatusCode::NOT_FOUND, text).with_suggestions(suggestions.collect())
    })?;
    let trace = &file.trace;
    let last = trace.steps.len();
    let at = at.unwrap_or(last);
    if at > last {
        return Err(PageError::new(
            StatusCode::NOT_FOUND,
            format!("there is no step {at}: the trace has {last} steps"),
        )
        .with_suggestions(vec![(format!("step {last}"), address(number, Some(last)))]));
    }
    let link = |step: usize| address(number, Some(step));
    let body = html! {
        h1 class="small" { (trace.scenario) ": " (trace.shows) " " small { (file.name) } }
        div class="story" {
            (stepper(&[Pane::single(trace)], Some(StepLinks { at, link: &link })))
            div class="panel" {
                (differences(trace, at))
                (assumptions(trace, None))
                @if files.len() > 1 {
                    h2 { "Files" }
                    ol { @for (index, other) in files.iter().enumerate() {
                        li {
                            a href=(address(index + 1, None)) aria-current=[(index + 1 == number).then_some("page")] {
                                (other.name)
                            }
                        }
                    } }
                }
            }
        }
        (state_tables(trace, at))
        (collapsed_table(trace, at, &link))
    };
    Ok(served_page(&format!("{} step {at}", trace.scenario), "", &body))
}

fn address(number: usize, at: Option<usize>) -> String {
    at.map_or_else(|| format!("/file/{number}"), |at| format!("/file/{number}?at={at}"))
}
