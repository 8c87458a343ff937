//! The table of scenarios and their expected verdicts, and the claims of the Redlock debate.

use std::collections::BTreeMap;

use maud::{Html, html};
use redfence_model::checker::registry::{Finding, Outcome};
use redfence_model::explorer::debate::STATEMENTS;
use redfence_model::explorer::report::group_thousands;
use redfence_model::world::Property;
use redfence_model::world::scenario::{self, Expect, Scenario, Size, Verdict};

use super::super::selection::question_url;
use super::{legend, served_page};

/// The safety invariants, each of which has its own column.
const COLUMNS: [Property; 5] = Property::SAFETY;

/// The table's sections: a title, and the name prefixes of its scenarios.
const SECTIONS: [(&str, &[&str]); 7] = [
    (
        "Faults of nodes and clients",
        &["s1-", "s2-", "s3-", "s4-", "s5-", "s6-", "s7-", "s8", "s9-", "s10-", "s11-"],
    ),
    ("Design assumptions", &["fact"]),
    ("Tokens and fences", &["f1-", "f2-", "f3-", "f4-", "f5-", "f6-", "v"]),
    ("Nodes that join", &["j1-", "j2-", "j3-", "j4-", "j5-"]),
    ("Leases across restarts", &["r"]),
    ("Impossible guarantees", &["l1-", "l2-", "l3-late", "l4-", "l5-", "l6-"]),
    (
        "Mutants: errors in an implementation",
        &["s12-", "s13-", "s14-", "s15-", "s16-", "s17-", "s18-", "l3-a", "l3-re", "m-", "h-"],
    ),
];

/// Renders the table, marking the verdicts that this process has checked.
pub(in super::super) fn page(found: &BTreeMap<&'static str, Outcome>) -> Html {
    let all = scenario::everything();
    served_page(
        "Scenarios",
        "/scenarios",
        &html! {
            h1 { "What Redlock can and cannot do" }
            p class="lead" {
                "Each row is a scenario: the shipped lock, or a deliberately wrong variant, under the listed faults. "
                "Underlined verdicts open a run, step by step. New here? " a href="/" { "Begin with the tour" } "."
            }
            (legend::of_scenarios(&all))
            nav class="parts" aria-label="Parts of this page" {
                a href="#debate" { "The debate" }
                @for (index, (title, _)) in SECTIONS.iter().enumerate() {
                    a href=(format!("#part-{index}")) { (title) }
                }
            }
            @for (index, (title, prefixes)) in SECTIONS.iter().enumerate() {
                (part(index, title, &rows(&all, prefixes), found))
                @if index == 0 { (debate()) }
            }
        },
    )
}

/// The scenarios of a section. A repair is flagged, and follows the scenario that it repairs.
fn rows<'a>(all: &'a [Scenario], prefixes: &[&str]) -> Vec<(bool, &'a Scenario)> {
    let in_section: Vec<&Scenario> = all
        .iter()
        .filter(|scenario| prefixes.iter().any(|prefix| scenario.name.starts_with(prefix)))
        .collect();
    let mut rows = Vec::new();
    for scenario in in_section.iter().filter(|scenario| repaired_scenario(scenario.name, all).is_none()) {
        rows.push((false, *scenario));
        let repairs =
            in_section.iter().filter(|other| repaired_scenario(other.name, all) == Some(scenario.name));
        rows.extend(repairs.map(|other| (true, *other)));
    }
    rows
}

/// The scenario that this one repairs.
pub(in super::super) fn repaired_scenario<'a>(name: &str, all: &'a [Scenario]) -> Option<&'a str> {
    if name == "fact5-fence" {
        return Some("fact4-fence-on-writes");
    }
    let failure = ["-repaired", "-fenced"].iter().find_map(|end| name.strip_suffix(end))?;
    all.iter().map(|scenario| scenario.name).find(|other| *other == failure)
}

fn part(
    index: usize,
    title: &str,
    rows: &[(bool, &Scenario)],
    found: &BTreeMap<&'static str, Outcome>,
) -> Html {
    html! {
        section {
            h2 id=(format!("part-{index}")) { (title) }
            div class="wide" { table class="matrix" {
                thead { tr {
                    th scope="col" { "scenario" }
                    @for column in COLUMNS { th scope="col" title=(legend::meaning(column)) { (column.name()) } }
                    th scope="col" { "other properties" }
                    th scope="col" class="number" { "states" }
                } }
                tbody {
                    @for (repair, scenario) in rows { (row(*repair, scenario, found.get(scenario.name))) }
                }
            } }
        }
    }
}

fn row(repair: bool, scenario: &Scenario, found: Option<&Outcome>) -> Html {
    let expectation = |property| scenario.expect.iter().find(|expect| expect.property == property);
    let others = scenario.expect.iter().filter(|expect| !COLUMNS.contains(&expect.property));
    html! {
        tr class=[repair.then_some("repair")] id=(scenario.name) {
            th scope="row" {
                @if repair {
                    span class="mend" {
                        "\u{21b3} " (if scenario.name.ends_with("-fenced") { "fenced" } else { "repaired" }) " "
                    }
                }
                a href=(format!("/path/{}", scenario.name)) title="step through it by hand" {
                    (scenario.name)
                }
                @if scenario.size == Size::Full { small { " long" } }
                span class="shows" { (super::prose(scenario.shows)) }
            }
            @for column in COLUMNS {
                @match expectation(column) {
                    Some(expect) => td data-label=(column.name()) { (cell(scenario, expect, found)) },
                    None => td class="none" title="not checked" { "\u{b7}" },
                }
            }
            td { @for expect in others {
                span class="other" title=(legend::meaning(expect.property)) { (expect.property.name()) " " (cell(scenario, expect, found)) }
            } }
            td class="number" data-label=[scenario.states.map(|_| "states")] { @match scenario.states {
                Some(states) => a href=(question_url(scenario.name)) { (group_thousands(states)) },
                None => a href=(question_url(scenario.name)) { "search" },
            } }
        }
    }
}

/// A verdict; a link to the trace if there is one.
fn cell(scenario: &Scenario, expect: &Expect, found: Option<&Outcome>) -> Html {
    let Expect { property, verdict, steps } = *expect;
    let text = match steps {
        Some(steps) => format!("{} in {steps} steps", verdict.name()),
        None => verdict.name().to_owned(),
    };
    // A search that was cut short neither confirms nor contradicts the record.
    let is_decided = |outcome: &&Outcome| {
        outcome
            .found
            .iter()
            .any(|found| found.property == property.as_str() && found.verdict != Verdict::Unknown)
    };
    let is_met =
        found.filter(is_decided).map(|outcome| outcome.unmet().all(|unmet| *unmet != Finding::from(*expect)));
    let checked = html! { @match is_met {
        Some(true) => span title="found as expected in this session" { " \u{2713}" },
        Some(false) => span title="not found as expected in this session" { " !" },
        None => {}
    } };
    let class = format!("verdict {}", verdict.name());
    html! {
        @if matches!(verdict, Verdict::Violated | Verdict::Reached) {
            a class=(class) href=(format!("/trace/{}/{}", scenario.name, property.name())) {
                (text) (checked)
            }
        } @else {
            span class=(class) { (text) (checked) }
        }
    }
}

fn debate() -> Html {
    let all = &scenario::everything();
    html! {
        section {
            h2 id="debate" { "The debate, decided" }
            p {
                "Kleppmann (\u{201c}How to do distributed locking\u{201d}, 2016) and antirez (\u{201c}Is Redlock safe?\u{201d}, 2016), claim by claim."
            }
            div class="wide" { table class="debate" {
                thead {
                    tr {
                        @for title in ["claim", "by", "verdict", "scenarios"] { th scope="col" { (title) } }
                    }
                }
                tbody { @for statement in STATEMENTS {
                    tr {
                        th scope="row" { (statement.text) }
                        td data-label="by" { (statement.source) }
                        td data-label="verdict" { (statement.result) }
                        td {
                            @for name in statement.scenarios {
                                (scenario_link(name, all)) " "
                            }
                        }
                    }
                } }
            } }
        }
    }
}

fn scenario_link(name: &str, all: &[Scenario]) -> Html {
    let scenario = all.iter().find(|scenario| scenario.name == name);
    let violated = scenario.and_then(|scenario| {
        scenario
            .expect
            .iter()
            .find(|expect| expect.verdict == Verdict::Violated)
            .map(|expect| expect.property)
    });
    html! {
        @match (scenario, violated) {
            (Some(_), Some(property)) => a href=(format!("/trace/{name}/{}", property.name())) { (name) },
            (Some(_), None) => a href=(format!("#{name}")) { (name) },
            (None, _) => span { (name) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_of_the_debate_exists() {
        for name in STATEMENTS.iter().flat_map(|statement| statement.scenarios) {
            assert!(redfence_model::checker::registry::find(name).is_ok(), "{name}");
        }
    }

    #[test]
    fn every_scenario_is_in_exactly_one_section() {
        let all = scenario::everything();
        let mut shown: Vec<&str> = SECTIONS
            .iter()
            .flat_map(|(_, prefixes)| rows(&all, prefixes))
            .map(|(_, scenario)| scenario.name)
            .collect();
        let mut names: Vec<&str> = all.iter().map(|scenario| scenario.name).collect();
        shown.sort_unstable();
        names.sort_unstable();
        assert_eq!(shown, names);
    }
}
