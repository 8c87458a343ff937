//! Describes the scenarios in Markdown. `scripts/site` puts the whole page in the site, as `reference/scenarios.md`.

use std::fmt::Write;

use super::{format_finding, group_thousands};
use crate::checker::registry::{self, Entry};
use crate::world::scenario::Size;

const INTRODUCTION: &str = "\
# Model scenarios

A scenario is a bounded configuration of a model, with an expected verdict for each property.
`explore check NAME` searches it and fails if a verdict, a state count or a trace length differs
from this page. `scripts/test all` checks every scenario that is not marked as long.

| Verdict | Meaning |
|---|---|
| holds | True in every reachable state |
| violated in N | False in some reachable state; the shortest counterexample has N steps |
| reached in N | True in some reachable state; the shortest example has N steps |
| unreached | True in no reachable state |

A violation of the shipped protocol is followed by the [conditions](../concepts/guarantees.md#conditions) that exclude it.
Any other violation is that of a mutant, or of a rule that redfence does not have.

Times are in model ticks. States are counted up to symmetry, and only where a verdict requires an
exhaustive search. Where a scenario uses the [reduced model](../concepts/model.md#the-reduced-model), they are the states of that.
The first sections belong to the main model of the lock. Each section after the
leases across restarts is a [smaller model](../concepts/model.md#models).
";

/// The page that describes every scenario.
pub fn scenario_page() -> String {
    let mut sections: Vec<(&str, String)> = Vec::new();
    for entry in registry::everything() {
        let title = if entry.model == registry::LOCK { section(entry.name) } else { entry.model.title };
        let text = format!("\n{}", description(&entry));
        match sections.iter_mut().find(|(known, _)| *known == title) {
            Some((_, entries)) => entries.push_str(&text),
            None => sections.push((title, text)),
        }
    }
    let mut text = format!("{INTRODUCTION}\n");
    for (title, _) in &sections {
        let _ = writeln!(text, "- [{title}](#{})", title.to_lowercase().replace(' ', "-"));
    }
    for (title, entries) in &sections {
        let _ = write!(text, "\n## {title}\n{entries}");
    }
    text
}

fn section(name: &str) -> &'static str {
    match name.split(|c: char| !c.is_ascii_lowercase()).next() {
        Some("fact") => "Design claims",
        Some("s") => "Safety failures",
        Some("l") => "Liveness failures",
        Some("f") => "Fencing failures",
        Some("v" | "j") => "Token protocol and joins",
        Some("r") => "Leases across restarts",
        Some("m") => "Mutants",
        Some("h") => "Harmless mutants",
        _ => "Other scenarios",
    }
}

/// What a scenario shows, what it assumes, and its expected verdicts.
pub fn description(entry: &Entry) -> String {
    let Entry { name, shows, size, mutant, states, .. } = *entry;
    let counts = entry.scenario().map(|scenario| {
        let search = if scenario.is_reduced() { "; reduced model" } else { "" };
        format!("nodes: {}, clients: {}{search}", scenario.settings.nodes, scenario.settings.clients)
    });
    let assumed =
        entry.assumptions.iter().filter(|(name, _)| *name != "mutant").map(|(_, value)| value.clone());
    let assumed = assumed.filter(|value| value != "none" && value != "not modeled");
    let assumes = counts.into_iter().chain(assumed).collect::<Vec<_>>().join("; ");
    let verdicts: Vec<String> = entry.expect.iter().map(format_finding).collect();
    let shows = match size {
        Size::Quick => shows.to_owned(),
        Size::Full => format!("{shows} (long)"),
    };
    let mutant = mutant.map_or(String::new(), |mutant| format!("; mutant `{mutant}`"));
    let verdicts = verdicts.join(", ");
    let states = states.map_or(String::new(), |states| format!("; {} states", group_thousands(states)));
    let conditions = conditions(entry);
    format!(
        "### {name}\n\nShows: {shows}.\n\nAssumes: {assumes}{mutant}.\n\nVerdicts: {verdicts}{states}.\n{conditions}"
    )
}

/// A paragraph that links to the conditions which the scenario breaks, if it has any.
fn conditions(entry: &Entry) -> String {
    let link = |anchor: &&str| format!("[{}](../concepts/guarantees.md#{anchor})", anchor.replace('-', " "));
    let links: Vec<String> = entry.conditions.iter().map(link).collect();
    if links.is_empty() { String::new() } else { format!("\nExcluded by: {}.\n", links.join(", ")) }
}
