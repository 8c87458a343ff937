//! Two traces side by side, with the first difference marked.

use std::collections::HashMap;

use axum::http::StatusCode;
use maud::{Html, html};
use redfence_model::explorer::draw::{Options, picture};
use redfence_model::explorer::trace::follow;

use super::super::error::PageError;
use super::super::paths::{DOWNLOAD_TIMEOUT, ShortestPaths};
use super::super::selection::{PathSource, SelectedTrace, scenario, steps};
use super::served_page;

/// Renders the comparison. The parameter `a` is `SCENARIO/PROPERTY` or `SCENARIO/STEPS`; `b` is the same, or
/// a scenario in which to replay the steps of `a`.
pub(in super::super) fn page(
    paths: &ShortestPaths,
    query: &HashMap<String, String>,
) -> Result<Html, PageError> {
    let parameter = |name: &str| {
        let missing = format!("`{name}` is missing: /compare?a=SCENARIO/PROPERTY&b=SCENARIO");
        query.get(name).ok_or_else(|| PageError::new(StatusCode::BAD_REQUEST, missing))
    };
    let left = load_trace(paths, parameter("a")?)?;
    let other = parameter("b")?;
    let is_replayed = !other.contains('/');
    let right = if is_replayed {
        let other = scenario(other)?;
        let path = follow(&left.scenario, &left.path, &other)?;
        SelectedTrace::new(other, path, PathSource::Chosen(None))?
    } else {
        load_trace(paths, other)?
    };
    let first = first_difference(&left, &right);
    let title = format!("{} and {}", left.scenario.name, right.scenario.name);
    Ok(served_page(
        &title,
        "",
        &html! {
            h1 class="small" { "Side by side: " (left.scenario.name) " and " (right.scenario.name) }
            p class="lead" {
            (verdict(&left, &right, first, is_replayed)) " "
            @if right.len() < left.len() {
                a href=(right.url_at(right.len())) { "What can happen there instead" } "."
            }
        }
            div class="pair" {
                @for selected in [&left, &right] {
                    section {
                        h2 {
                            a href=(selected.url_at(first.unwrap_or(selected.len()).min(selected.len()))) {
                                (selected.scenario.name)
                            }
                        }
                        p { (selected.scenario.shows) }
                        (picture(&selected.trace, Options { at: first, bare: true, ..Options::default() }))
                    }
                }
            }
            (step_table(&left, &right, first))
        },
    ))
}

fn load_trace(paths: &ShortestPaths, trace_id: &str) -> Result<SelectedTrace, PageError> {
    let invalid = || {
        PageError::new(
            StatusCode::BAD_REQUEST,
            format!("`{trace_id}` is not SCENARIO/PROPERTY or SCENARIO/STEPS"),
        )
    };
    let (name, selector) = trace_id.split_once('/').ok_or_else(invalid)?;
    if selector.is_empty() || selector == "-" || selector.starts_with(|c: char| c.is_ascii_digit()) {
        return SelectedTrace::new(scenario(name)?, steps(selector)?, PathSource::Chosen(None));
    }
    SelectedTrace::shortest(paths, name, selector, DOWNLOAD_TIMEOUT)
}

/// The first step whose action or outcome differs, such as a node's grant. Counter and token values are ignored.
fn first_difference(left: &SelectedTrace, right: &SelectedTrace) -> Option<usize> {
    let max = left.len().max(right.len());
    let action_and_events = |selected: &SelectedTrace, index: usize| {
        let step = selected.trace.steps.get(index)?;
        let events: Vec<_> = step.marks.iter().map(|mark| mark.kind).collect();
        let keys: Vec<_> = step.after.nodes.iter().map(|node| node.key.is_some()).collect();
        Some((step.does.clone(), events, keys))
    };
    (0..max)
        .find(|&index| action_and_events(left, index) != action_and_events(right, index))
        .map(|index| index + 1)
}

fn verdict(left: &SelectedTrace, right: &SelectedTrace, first: Option<usize>, is_replayed: bool) -> String {
    let name = right.scenario.name;
    let steps = right.len();
    match first {
        None => "Both take the same steps.".into(),
        Some(step) if is_replayed && steps < left.len() && step > steps => format!(
            "The same steps, taken in {name}, are possible up to step {steps}. Step {step} cannot happen there."
        ),
        Some(step) => format!("The first difference is at step {step}."),
    }
}

fn step_table(left: &SelectedTrace, right: &SelectedTrace, first: Option<usize>) -> Html {
    let sentence = |selected: &SelectedTrace, index: usize| -> String {
        match selected.trace.steps.get(index) {
            Some(step) => step.sentence.clone(),
            None if index == selected.len() => "not possible here, or not taken".into(),
            None => String::new(),
        }
    };
    html! {
        h2 { "Step by step" }
        div class="wide" { table class="steps two" {
            thead {
                tr {
                    th scope="col" { "step" } th scope="col" { (left.scenario.name) } th scope="col" { (right.scenario.name) }
                }
            }
            tbody { @for index in 0..left.len().max(right.len()) {
                tr class=[(first == Some(index + 1)).then_some("at")] {
                    th scope="row" { (index + 1) @if first == Some(index + 1) { " first difference" } }
                    td { (sentence(left, index)) }
                    td { (sentence(right, index)) }
                }
            } }
        } }
    }
}
