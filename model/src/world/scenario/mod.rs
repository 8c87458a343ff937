//! Scenarios: named configurations of the main model, with their expected results.
//!
//! A scenario names its assumptions, its bounds, its expected verdict for each property, the exact
//! number of states where the search is complete, and the exact length of the shortest trace where
//! there is one. Anything else found is an error. [`Entry::check`](crate::checker::registry::Entry::check) decides it.

mod catalog;
mod definition;
mod describe;
pub mod marks;

pub use catalog::everything;
pub use definition::{Expect, Scenario, Size, Verdict};
pub use describe::{assumptions, bounds, replayed};

/// The scenario with this name, or names that are like it.
pub fn find(name: &str) -> Result<Scenario, Vec<&'static str>> {
    let all = everything();
    if let Some(scenario) = all.iter().find(|scenario| scenario.name == name) {
        return Ok(scenario.clone());
    }
    Err(similar(name, all.iter().map(|scenario| scenario.name)))
}

/// Up to three names like this one.
pub fn similar<'a>(name: &str, names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut candidates: Vec<(f64, &str)> = names
        .map(|other| {
            let starts = other.split('-').next() == Some(name) || other.starts_with(name);
            (if starts { 1.0 } else { strsim::jaro_winkler(name, other) }, other)
        })
        .filter(|(similarity, _)| *similarity > 0.7)
        .collect();
    candidates.sort_by(|one, other| other.0.total_cmp(&one.0));
    candidates.into_iter().take(3).map(|(_, name)| name).collect()
}
