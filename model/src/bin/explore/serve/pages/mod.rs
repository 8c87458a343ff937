//! The explorer's pages, and the HTML frame that they share.

mod answer;
pub(super) mod compare;
pub(super) mod export;
pub(super) mod file;
mod legend;
pub(super) mod matrix;
pub(super) mod models;
pub(super) mod run;
pub(super) mod semaphore;
pub(super) mod states;
mod stepper;
pub(super) mod tour;
pub(super) mod trace;

use maud::{DOCTYPE, Html, html};

/// The style sheet of every page.
pub(super) const STYLE: &str = concat!(include_str!("../style.css"), include_str!("../stepper.css"));
/// The stepper's script.
pub(super) const STEPPER_SCRIPT: &str = include_str!("../stepper.js");

/// A message of the command line, with its backticks as code.
pub(super) fn prose(text: &str) -> Html {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// A document; `assets` are its style and scripts, and `links` its navigation, if any.
fn document(title: &str, assets: &Html, links: Option<Html>, main: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " \u{b7} redfence explore" }
                (assets)
            }
            body {
                a class="skip" href="#main" { "Skip to the content" }
                header class="top" {
                    strong { "redfence explore" }
                    @if let Some(links) = links { nav aria-label="Pages" { (links) } }
                }
                main id="main" { (main) }
            }
        }
    }
}

/// A page of the server; `current_section` is the address of the section that it belongs to.
pub(super) fn served_page(title: &str, current_section: &str, main: &Html) -> Html {
    let sections = [
        ("/tour", "Tour"),
        ("/run", "Your question"),
        ("/states", "State space"),
        ("/scenarios", "Scenarios"),
        ("/models", "Other models"),
        ("/semaphore", "Semaphore"),
    ];
    let assets = html! {
        link rel="icon" href="/favicon.ico";
        link rel="stylesheet" href="/style.css";
        script src="/stepper.js" {}
        script src="/app.js" defer {}
    };
    let links = html! {
        @for (href, name) in sections {
            a href=(href) aria-current=[(href == current_section).then_some("page")] { (name) }
        }
    };
    document(title, &assets, Some(links), main)
}

/// A page that needs no server and no other file.
fn standalone(title: &str, links: Option<Html>, main: &Html) -> String {
    let assets = html! { style { (Html::from_already_escaped_const(STYLE)) } script { (Html::from_already_escaped_const(STEPPER_SCRIPT)) } };
    document(title, &assets, links, main).into_string()
}
