//! Verdicts and traces as text, on the terminal and in the documents.

mod manual;
mod reference;

pub use manual::{rewrite, stale};
pub use reference::{description, scenario_page};

use std::fmt::Write;
use std::time::Duration;

use crate::checker::registry::{Finding, Outcome};
use crate::explorer::trace::Trace;
use crate::world::Kind;

/// Formats a scenario's outcome on one line, followed by a line for each unmet expectation.
pub fn line(outcome: &Outcome) -> String {
    let verdicts: Vec<String> = outcome.found.iter().map(format_finding).collect();
    let size = size(outcome.states, outcome.complete, outcome.depth, outcome.took);
    let mut text = headline(outcome.is_ok(), outcome.entry.name, &size, &verdicts);
    for expect in outcome.unmet() {
        let _ = write!(text, "\n      expected: {}", format_finding(expect));
    }
    if let Some(states) = outcome.entry.states
        && !outcome.states_are_right()
    {
        let _ = write!(text, "\n      expected: {states} states");
    }
    text
}

fn headline(ok: bool, name: &str, size: &str, verdicts: &[String]) -> String {
    let mark = if ok { "ok " } else { "NOT" };
    format!("{mark} {name:34} {size}: {}", verdicts.join(", "))
}

fn size(states: u64, complete: bool, depth: u64, took: Duration) -> String {
    let all = if complete { "" } else { ", not all" };
    format!("{states:>10} states{all}, depth {depth}, {:.1}s", took.as_secs_f64())
}

fn format_finding(&Finding { property, verdict, steps, .. }: &Finding) -> String {
    match steps {
        Some(steps) => format!("{property} {} in {steps}", verdict.name()),
        None => format!("{property} {}", verdict.name()),
    }
}

/// The search rate, in states per second.
pub fn rate(outcome: &Outcome) -> u64 {
    let rate = u128::from(outcome.states) * 1_000_000 / outcome.search.as_micros().max(1);
    u64::try_from(rate).unwrap_or(u64::MAX)
}

/// The last line of a run over several scenarios.
pub fn totals(scenarios: usize, failures: usize, states: u64, seconds: f64) -> String {
    let memory = peak_memory_kib().map_or(String::new(), |kib| format!(", peak memory {} MiB", kib / 1024));
    format!("{scenarios} scenarios, {failures} not as expected, {states} states, {seconds:.1}s{memory}")
}

/// The peak resident memory of this process, on Linux.
pub fn peak_memory_kib() -> Option<u64> {
    process_status("VmHWM:")
}

/// The resident memory of this process, on Linux.
pub fn memory_kib() -> Option<u64> {
    process_status("VmRSS:")
}

fn process_status(field: &str) -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Describes the target of a search, completing the phrase "a state that ...".
pub fn looked_for(property: &str, kind: Kind) -> String {
    match kind {
        Kind::Always => format!("violates `{property}`"),
        Kind::Sometimes => format!("shows `{property}`"),
    }
}

/// A shortest trace as numbered sentences, with what each step changes.
pub fn story(trace: &Trace, target: Finding) -> String {
    format_path(trace, "shortest path", target)
}

/// Like [`story`], for a trace that may not be a shortest one.
pub fn longer_story(trace: &Trace, target: Finding) -> String {
    format_path(trace, "a path", target) + "a shorter path may exist\n"
}

fn format_path(trace: &Trace, path: &str, Finding { property, kind, .. }: Finding) -> String {
    let steps = trace.steps.len();
    format_steps(trace, &format!("{path} to a state that {}: {steps} steps", looked_for(property, kind)))
}

/// Like [`story`], for a trace without a target property, such as one from a file.
pub fn told(trace: &Trace) -> String {
    let steps = trace.steps.len();
    let end = match trace.first_violation() {
        None => "nothing is violated".into(),
        Some(step) => format!("violated from step {step}: {}", trace.moment(step).violated.join(", ")),
    };
    format_steps(trace, &format!("{steps} steps; {end}"))
}

fn format_steps(trace: &Trace, summary: &str) -> String {
    let mut text = format!("{}: {}\n", trace.scenario, trace.shows);
    for assumption in &trace.assumptions {
        let _ = writeln!(text, "  {}: {}", assumption.name, assumption.value);
    }
    let _ = writeln!(text, "{summary}");
    for step in &trace.steps {
        let _ = writeln!(text, "{:>3}  {}", step.number, step.sentence);
        for change in trace.moment(step.number - 1).differences(&step.after) {
            let _ = writeln!(text, "       {change}");
        }
    }
    text
}

/// Formats `1234567` as `1,234,567`.
pub fn group_thousands(number: u64) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        high => format!("{},{:03}", group_thousands(high), number % 1_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_grouped() {
        assert_eq!([7, 1034, 1_234_567].map(group_thousands), ["7", "1,034", "1,234,567"]);
    }
}
