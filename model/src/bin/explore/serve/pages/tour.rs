//! The tour: a list of lessons, and a page for each.

use axum::http::StatusCode;
use maud::{Markup, html};
use redfence_model::tour::{self, Lesson, Run, Scene, Side};

use super::super::error::PageError;
use super::super::story::spelled;
use super::shell;

/// The list of lessons.
pub(in super::super) fn page() -> Markup {
    let body = html! {
        article class="lesson" {
            h1 { (tour::TITLE) }
            @for paragraph in tour::INTRODUCTION { p { (prose(paragraph)) } }
            ol { @for lesson in tour::lessons() { li { (link(lesson)) } } }
        }
    };
    shell("Tour", "/tour", &body)
}

/// One lesson, with the failure beside its repair.
pub(in super::super) fn lesson(name: &str) -> Result<Markup, PageError> {
    let Some((number, lesson)) = (1..).zip(tour::lessons()).find(|(_, lesson)| lesson.name == name) else {
        let all = tour::lessons().map(|lesson| (lesson.title.to_owned(), format!("/tour/{}", lesson.name)));
        let text = format!("no lesson is named `{name}`");
        return Err(PageError::new(StatusCode::NOT_FOUND, text).near(all.collect()));
    };
    let runs = lesson.runs()?;
    let sides = || lesson.sides.iter().zip(&runs);
    let body = html! {
        article class="lesson" {
            h1 { (number) ". " (lesson.title) }
            p { (prose(lesson.setting)) }
            div class="sides" { @for (side, run) in sides() { (table(side, run)) } }
            p class="keys" { (tour::explanation(&runs)) }
            h2 { "Conclusion" }
            p { (prose(lesson.conclusion)) }
            p {
                "A " a href=(format!("/#{}", lesson.sides[1].scenario)) { "search" }
                " of the repair finds no schedule within its bounds that violates "
                code { (lesson.property.as_str()) } "."
            }
            @if let Some(next) = tour::lessons().nth(number) { p { "Next: " (link(next)) } }
            h2 { "Every step" }
            p { (tour::legend(&runs)) }
            div class="drawings" { @for (side, run) in sides() {
                section {
                    h3 { (side.title) }
                    div class="picture" {
                        img src=(address(run, "/svg")) alt=(format!("{}: the steps above as a diagram", side.title));
                    }
                }
            } }
        }
    };
    Ok(shell(lesson.title, "/tour", &body))
}

/// A link to a lesson.
pub(super) fn link(lesson: &Lesson) -> Markup {
    html! { a href=(format!("/tour/{}", lesson.name)) { (lesson.title) } }
}

fn table(side: &Side, run: &Run) -> Markup {
    let (columns, trace) = (run.columns(), &run.trace);
    let at = |step: usize| format!("{}&at={step}", address(run, ""));
    html! {
        section {
            h2 { (side.title) " " a class="button" href=(at(0)) { "Step through it" } }
            div class="wide" { table {
                thead { tr {
                    th scope="col" { "Steps" }
                    th scope="col" { "What happens" }
                    @for (heading, _) in &columns { th scope="col" { (heading) } }
                } }
                tbody { @for (Scene(caption, ..), steps) in &run.scenes {
                    tr class=[run.violates(steps).then_some("violated")] {
                        th scope="row" { a href=(at(*steps.end())) { (tour::numbers(steps)) } }
                        td { (caption) }
                        @for (_, cell) in &columns { td { (cell(trace, *steps.end())) } }
                    }
                } }
            } }
        }
    }
}

fn address(run: &Run, export: &str) -> String {
    format!("/path/{}{export}?steps={}", run.trace.scenario, spelled(&run.trace.path().unwrap_or_default()))
}

/// Text with code between backticks.
pub(super) fn prose(text: &str) -> Markup {
    html! { @for (index, part) in text.split('`').enumerate() {
        @if index % 2 == 1 { code { (part) } } @else { (part) }
    } }
}
