//! Mutants of the protocol, which sweeps must find. Builds with the feature `mutants` have them;
//! `scripts/test long mutants` makes one.

use redfence_proto::mutant::Mutants;

use crate::swarm::config::Strategy;
use crate::sweep::Sweep;
use crate::{progress, slow_nodes};

/// Mutants that a sweep detects within a few seeds.
const QUICKLY_DETECTED: [&str; 11] = [
    "extension-times-out",
    "extension-without-vote",
    "extension-ignores-epoch",
    "tombstone-ignored",
    "no-copy",
    "one-absence-refutes",
    "confirm-counts-copy",
    "plain-delete",
    "grant-does-not-raise",
    "set-overwrites",
    "no-write-back",
];

/// Returns the number of seeds needed to detect the mutant and the first error, or `None` after `max_seeds`.
fn detect(mutant: &str, max_seeds: u64) -> Option<(u64, String)> {
    let mutants = Mutants::named(mutant).expect("a mutant");
    let summary = Sweep::new(Strategy::Fenced, 0..max_seeds).with_mutants(mutants).fail_fast().run();
    let (seed, text) = summary.failures.into_iter().next()?;
    let error = text.lines().find(|line| line.starts_with("WRONG") || line.starts_with("panicked"));
    Some((seed + 1, error.unwrap_or_default().chars().take(100).collect()))
}

#[test]
#[cfg_attr(not(feature = "mutants"), ignore = "this build has no mutants; run scripts/test long mutants")]
fn a_sweep_finds_mutants() {
    for mutant in QUICKLY_DETECTED {
        let found = detect(mutant, 60);
        assert!(found.is_some(), "{mutant} was not found in 60 seeds");
    }
}

#[test]
#[cfg_attr(not(feature = "mutants"), ignore = "this build has no mutants; run scripts/test long mutants")]
fn progress_runs_find_mutants() {
    for (name, symptom) in [
        ("same-generation", "are holders at the same time"),
        ("lost-vote-is-restart", "are holders at the same time"),
        ("server-counts-twice", "although it was revoked"),
        ("resend-ignored", "is not granted"),
        ("no-catch-up", "epochs still change"),
        ("release-ignores-epoch", "is not granted"),
        ("late-entry-stays", "has had waiters for"),
    ] {
        let mutants = Mutants::named(name).expect("a mutant");
        let finds =
            |seed: &u64| progress::run(*seed, mutants).errors.iter().any(|error| error.contains(symptom));
        let seed = (0..500).find(finds).unwrap_or_else(|| panic!("{name} was not found"));
        assert_eq!(
            progress::run(seed, Mutants::NONE).errors,
            Vec::<String>::new(),
            "seed {seed} without {name}"
        );
        eprintln!("{name}: seed {seed}");
    }
}

#[test]
#[cfg_attr(not(feature = "mutants"), ignore = "this build has no mutants; run scripts/test long mutants")]
fn a_slow_release_finds_the_false_loss_of_a_guard() {
    let mutants = Mutants::named("expiry-refutes").expect("a mutant");
    let errors = slow_nodes::release_behind_expiry(mutants);
    assert!(errors.iter().any(|error| error.contains("a false loss of a Guard")), "{errors:?}");
}

/// Prints how many seeds find each mutant, or only `REDFENCE_MUTANT`. `REDFENCE_SIM_MUTANTS` limits the
/// seeds.
#[cfg(feature = "mutants")]
#[test]
#[ignore = "a measurement; run scripts/mutants"]
fn the_table_of_mutants() {
    use redfence_proto::mutant::Mutant;

    let max_seeds = crate::env_number("REDFENCE_SIM_MUTANTS").unwrap_or(100);
    let all = Mutant::REDLOCK.iter().chain(Mutant::CLIENT).map(|mutant| mutant.name());
    let only = std::env::var("REDFENCE_MUTANT").ok();
    for mutant in all.filter(|name| only.as_ref().is_none_or(|only| only == name)) {
        match detect(mutant, max_seeds) {
            Some((seeds, error)) => eprintln!("{mutant:<24} {seeds:>5} seeds  {error}"),
            None => eprintln!("{mutant:<24} not in {max_seeds} seeds"),
        }
    }
}
