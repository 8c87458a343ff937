//! The tour: a list of lessons, and a page for each, served or written to files.

use axum::http::StatusCode;
use maud::{Html, html};
use redfence_model::explorer::tour::{self, Lesson, Run, Scene, Side};
use redfence_model::explorer::trace::Error;
use redfence_model::world::Property;

use super::super::error::PageError;
use super::super::selection::format_path;
use super::stepper::{self, Pane, stepper};
use super::{served_page, standalone};

/// Where a lesson's page is read from. Files have no links to pages that only the server can compute.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    Server,
    Files,
}

impl Destination {
    fn address(self, lesson: &Lesson) -> String {
        match self {
            Self::Server => format!("/tour/{}", lesson.name),
            Self::Files => format!("{}.html", lesson.name),
        }
    }
}

/// The list of lessons.
pub(in super::super) fn page() -> Html {
    served_page(
        "Tour",
        "/tour",
        &html! { article class="lesson" { h1 { (tour::TITLE) } (contents(Destination::Server)) } },
    )
}

/// The lesson of this name, or the first.
pub(in super::super) fn lesson(name: Option<&str>) -> Result<Html, PageError> {
    let mut numbered = (1..).zip(tour::lessons());
    let Some((number, lesson)) = numbered.find(|(_, lesson)| name.is_none_or(|name| lesson.name == name))
    else {
        let all =
            tour::lessons().map(|lesson| (lesson.title.to_owned(), Destination::Server.address(lesson)));
        let text = format!("no lesson is named `{}`", name.unwrap_or_default());
        return Err(PageError::new(StatusCode::NOT_FOUND, text).with_suggestions(all.collect()));
    };
    Ok(served_page(lesson.title, "/tour", &article(number, lesson, Destination::Server)?))
}

/// The name and content of each file that `explore lessons` writes.
pub(crate) fn files(manual: Option<&str>) -> Result<Vec<(String, String)>, Error> {
    let mut files = Vec::new();
    for (number, lesson) in (1..).zip(tour::lessons()) {
        let links = html! { a href="#lessons" { "All lessons" } @if let Some(manual) = manual { a href=(manual) { "Manual" } } };
        let text = standalone(lesson.title, Some(links), &article(number, lesson, Destination::Files)?);
        if number == 1 {
            files.push(("index.html".to_owned(), text.clone()));
        }
        files.push((Destination::Files.address(lesson), text));
    }
    Ok(files)
}

/// A link to a lesson on the server.
pub(super) fn link(lesson: &Lesson) -> Html {
    html! { a href=(Destination::Server.address(lesson)) { (lesson.title) } }
}

fn contents(destination: Destination) -> Html {
    html! {
        @for paragraph in tour::INTRODUCTION { p { (prose(paragraph)) } }
        ol {
            @for lesson in tour::lessons() { li { a href=(destination.address(lesson)) { (lesson.title) } } }
        }
    }
}

fn article(number: usize, lesson: &Lesson, destination: Destination) -> Result<Html, Error> {
    let runs = lesson.runs()?;
    let sides = || lesson.sides.iter().zip(&runs);
    let panes: Vec<Pane<'_>> = ["Failure", "Repair"]
        .into_iter()
        .zip(sides())
        .map(|(role, (side, run))| pane(role, side, run, lesson.property, destination))
        .collect();
    let repair = lesson.sides[1].scenario;
    Ok(html! {
        article class="lesson" {
            div class="stage" {
                header { h1 { (number) ". " (lesson.title) } (pager(number, destination)) }
                p class="setting" {
                    (prose(lesson.setting))
                    @if let Some(sentence) = tour::different_lengths(&runs) { " " (sentence) }
                    @if number == 1 { " " a href="#lessons" { "New to Redlock?" } }
                    @if number == 1 && destination == Destination::Server {
                        " " a href="/states" { b { "Choose the steps yourself" } }
                    }
                }
                (stepper(&panes, None))
            }
            p class="keys" { (tour::legend(&runs)) }
            p class="keys scripted" { (stepper::keys()) }
            h2 id="conclusion" { "Conclusion" }
            p { (prose(lesson.conclusion)) }
            p {
                @match destination {
                    Destination::Server => { "A " a href=(format!("/scenarios#{repair}")) { "search" } " of the repair" },
                    Destination::Files => { "A search of the repair, " code { "explore check " (repair) } "," },
                }
                " finds no schedule within its bounds that violates " code { (lesson.property.as_str()) } "."
            }
            @if let Some(next) = tour::lessons().nth(number) {
                p {
                    a class="button primary" rel="next" href=(destination.address(next)) {
                        "Next: " (next.title)
                    }
                }
            }
            div class="sides" { @for (side, run) in sides() { (table(side, run)) } }
            p class="keys" { (tour::explanation(&runs)) }
            h2 id="lessons" { (tour::TITLE) }
            (contents(destination))
        }
    })
}

fn pager(current: usize, destination: Destination) -> Html {
    html! {
        nav class="pager" aria-label="Lessons" { @for (number, lesson) in (1..).zip(tour::lessons()) {
            a href=(destination.address(lesson)) title=(lesson.title) aria-label=(format!("{number}. {}", lesson.title))
                aria-current=[(number == current).then_some("page")] { (number) }
        } }
    }
}

fn pane<'a>(role: &str, side: &Side, run: &'a Run, property: Property, destination: Destination) -> Pane<'a> {
    let trace = &run.trace;
    let heading = html! {
        h2 { span class=(role.to_lowercase()) { (role) ":" } " " (side.title) }
        @if destination == Destination::Server {
            a class="details" href=(trace_url(run)) { "Step through it" }
        }
    };
    // Omit the column of the stored value, which the stepper already shows.
    let columns: Vec<_> = run.columns().into_iter().filter(|(heading, _)| *heading != "Value").collect();
    let holds = !trace.moments().any(|moment| moment.violated.contains(&property.name()));
    let note = |at: usize| {
        html! {
            @if holds && at == trace.steps.len() {
                span class="verdict holds" { "\u{2713} " (property.name()) " holds" } " "
                a class="fact" href="#conclusion" { "Conclusion \u{2193}" } " "
            }
            @for (heading, cell) in &columns {
                span class="fact" { (heading) " " b { (cell(trace, at)) } } " "
            }
            @match run.scenes.iter().find(|(_, steps)| steps.contains(&at)) {
                Some((Scene(caption, ..), _)) if at == trace.steps.len() => {
                    span class=(if holds { "outcome is-good" } else { "outcome is-bad" }) { b { "Result:" } " " (caption) }
                }
                Some((Scene(caption, ..), steps)) => span class="caption" { (tour::numbers(steps)) ": " (caption) },
                None => span class="caption" { "Press Play, or step with the arrow keys." },
            }
        }
    };
    let notes = (0..=trace.steps.len()).map(note).collect();
    Pane { trace, heading: Some(heading), notes, is_repair: holds }
}

fn table(side: &Side, run: &Run) -> Html {
    let columns = run.columns();
    let trace = &run.trace;
    html! {
        section {
            h2 { (side.title) }
            div class="wide" { table {
                thead { tr {
                    th scope="col" { "Steps" }
                    th scope="col" { "What happens" }
                    @for (heading, _) in &columns { th scope="col" { (heading) } }
                } }
                tbody { @for (Scene(caption, ..), steps) in &run.scenes {
                    @let end = *steps.end();
                    tr class=[run.violates(steps).then_some("violated")] {
                        th scope="row" {
                            a href=(format!("#step-{end}")) data-go=(end) { (tour::numbers(steps)) }
                        }
                        td { (caption) }
                        @for (_, cell) in &columns { td { (cell(trace, end)) } }
                    }
                } }
            } }
        }
    }
}

/// The address of a run's trace page, at step 0.
fn trace_url(run: &Run) -> String {
    format!("/path/{}?steps={}&at=0", run.trace.scenario, format_path(&run.trace.path().unwrap_or_default()))
}

/// Text with code between backticks.
pub(super) fn prose(text: &str) -> Html {
    html! { @for (index, part) in text.split('`').enumerate() {
        @if index % 2 == 1 { code { (part) } } @else { (part) }
    } }
}
