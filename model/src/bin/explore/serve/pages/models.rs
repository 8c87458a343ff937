//! The scenarios of the smaller models, and their traces as lists of steps.

use axum::http::StatusCode;
use maud::{Html, html};
use redfence_model::checker::registry::{self, Entry, Finding};
use redfence_model::explorer::report;
use redfence_model::world::scenario::{Size, Verdict};

use super::super::error::PageError;
use super::super::paths::{PAGE_TIMEOUT, ShortestPaths};
use super::served_page;
use super::tour::prose;

/// Every scenario outside the main model, with its expected verdicts.
pub(in super::super) fn page() -> Html {
    let mut all = registry::everything();
    all.retain(|entry| entry.model != registry::LOCK);
    let models = || all.chunk_by(|one, other| one.model == other.model);
    let body = html! {
        h1 { "Other models" }
        p class="lead" {
            "Each of these smaller models covers one more part of redfence. Underlined verdicts open the shortest "
            "trace, and " code { "explore check NAME" } " repeats a search."
        }
        nav class="parts" aria-label="Models" { @for entries in models() {
            a href=(format!("#model-{}", entries[0].model.name)) { (entries[0].model.title) }
        } }
        @for entries in models() {
            @let model = entries[0].model;
            section {
                h2 id=(format!("model-{}", model.name)) { (model.title) }
                p { (model.about) }
                div class="wide" { table class="matrix" {
                    thead {
                        tr {
                            @for title in ["scenario", "properties", "states"] { th scope="col" { (title) } }
                        }
                    }
                    tbody { @for entry in entries { (row(entry)) } }
                } }
            }
        }
    };
    served_page("Other models", "/models", &body)
}

fn row(entry: &Entry) -> Html {
    html! {
        tr id=(entry.name) {
            th scope="row" {
                strong { (entry.name) } @if entry.size == Size::Full { small { " long" } }
                span class="shows" { (entry.shows) }
            }
            td { @for Finding { property, verdict, .. } in &entry.expect {
                @let class = format!("verdict {}", verdict.name());
                span class="other" { (property) " " @if matches!(verdict, Verdict::Violated | Verdict::Reached) {
                    a class=(class) href=(format!("/models/{}/{property}", entry.name)) { (verdict.name()) }
                } @else {
                    span class=(class) { (verdict.name()) }
                } }
            } }
            td class="number" data-label=[entry.states.map(|_| "states")] { @if let Some(states) = entry.states { (report::group_thousands(states)) } }
        }
    }
}

/// The shortest trace to a violation or an instance of a property.
pub(in super::super) fn trace(paths: &ShortestPaths, name: &str, property: &str) -> Result<Html, PageError> {
    let missing = |text: String| PageError::new(StatusCode::NOT_FOUND, text);
    let entry = registry::find(name).map_err(|suggestions| {
        let suggestions = suggestions.into_iter().map(|name| (name.to_owned(), format!("/models#{name}")));
        missing(format!("no scenario is named `{name}`")).with_suggestions(suggestions.collect())
    })?;
    let expect = entry.property(property).ok_or_else(|| {
        let link =
            |expect: &Finding| (expect.property.to_owned(), format!("/models/{name}/{}", expect.property));
        missing(format!("{name} has no property named `{property}`"))
            .with_suggestions(entry.expect.iter().map(link).collect())
    })?;
    let goal = report::looked_for(expect.property, expect.kind);
    let path = paths.shortest(&entry, expect.property, PAGE_TIMEOUT)?.map(|run| run.path);
    let trace =
        entry.record(&path.ok_or_else(|| missing(format!("{name}: no state {goal}: there is no trace")))?)?;
    let body = html! {
        h1 class="small" { (name) ": shortest trace that " (prose(&goal)) }
        p class="lead" { (entry.model.about) " Here, " (entry.shows) "." }
        @if let Some(meaning) = registry::meaning(expect.property) {
            p class="lead" { "The invariant " code { (expect.property) } " requires that " (meaning) "." }
        }
        @for assumption in &trace.assumptions {
            p class="keys" { "Assumptions: " (prose(&assumption.value)) "." }
        }
        ol { @for step in &trace.steps {
            li {
                (step.sentence)
                @for name in &step.after.violated { " " span class="verdict violated" { "violates " (name) } }
                @for name in &step.reached { " " span class="verdict reached" { "reached: " (name) } }
            }
        } }
        p { a href=(format!("/models#{name}")) { "All scenarios of this model" } }
    };
    Ok(served_page(name, "/models", &body))
}
