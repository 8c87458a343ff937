//! Both designs of a semaphore, with the counterexample step by step.

use maud::{Html, html};
use redfence_model::smaller::semaphore::{Action, Design, PERMITS, State, Verdict};

use super::served_page;

/// Searches both designs, and shows the results.
pub(in super::super) fn page() -> Html {
    let body = html! {
        h1 { "A semaphore cannot count on a majority" }
        p class="lead" {
            "Three clients share " (PERMITS) " permits on three nodes. Any two majorities have a node in common, "
            "which is enough for a lock. Three majorities need not, so no node has to see all three clients. "
            "Both designs are searched with stateright, as by " code { "explore semaphore" } "."
        }
        @for design in Design::ALL {
            @let verdict = design.search();
            section class="stop" {
                h2 { (design.title()) }
                p { (design.rule()) }
                @match &verdict {
                    Verdict::Holds(_) => p { span class="verdict holds" { "\u{2713} " (verdict) } },
                    Verdict::Violated(steps) => {
                        p { span class="verdict violated" { "\u{2717} " (verdict) } }
                        (table(steps))
                    }
                }
            }
        }
    };
    served_page("Semaphore", "/semaphore", &body)
}

fn table(steps: &[(Action, State)]) -> Html {
    html! {
        div class="wide" { table class="steps" {
            thead {
                tr {
                    @for name in ["step", "node 0", "node 1", "node 2", "admitted"] {
                        th scope="col" { (name) }
                    }
                }
            }
            tbody { @for (number, (action, state)) in (1..).zip(steps) {
                @let holders = state.holders();
                tr class=[(holders.len() > PERMITS).then_some("at")] {
                    th scope="row" { (number) ". " (action) }
                    @for names in state.grants() { td { (names.join(" ")) } }
                    td { strong { (holders.join(" ")) } }
                }
            } }
        } }
    }
}
