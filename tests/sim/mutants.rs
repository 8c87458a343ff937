//! Mutants of the protocol, which sweeps must find. Builds with the feature `mutants` have them;
//! `scripts/test long mutants` makes one.

use redfence_proto::mutant::Mutants;

use crate::progress;
use crate::swarm::draw::Strategy;
use crate::sweep::Sweep;

/// Found within a few seeds.
const QUICK: [&str; 10] = [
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

/// Seeds until it is found, and what was found; `None` if it is not within `most`.
fn find(mutant: &str, most: u64) -> Option<(u64, String)> {
    let mutants = Mutants::named(mutant).expect("a mutant");
    let summary = Sweep::new(Strategy::Fenced, 0..most).with_mutants(mutants).until_it_fails().run();
    let (seed, text) = summary.failures.into_iter().next()?;
    let wrong = text.lines().find(|line| line.starts_with("WRONG") || line.starts_with("panicked"));
    Some((seed + 1, wrong.unwrap_or_default().chars().take(100).collect()))
}

#[test]
#[cfg_attr(not(feature = "mutants"), ignore = "this build has no mutants; run scripts/test long mutants")]
fn a_sweep_finds_mutants() {
    for mutant in QUICK {
        let found = find(mutant, 60);
        assert!(found.is_some(), "{mutant} was not found in 60 seeds");
    }
}

#[test]
#[cfg_attr(not(feature = "mutants"), ignore = "this build has no mutants; run scripts/test long mutants")]
fn progress_runs_find_mutants() {
    for (name, symptom) in [
        ("same-generation", "are holders at the same time"),
        ("server-counts-twice", "although it was revoked"),
        ("resend-ignored", "is not granted"),
        ("conflict-without-owners", "is not granted"),
        ("no-catch-up", "epochs still change"),
        ("release-ignores-epoch", "is not granted"),
    ] {
        let mutants = Mutants::named(name).expect("a mutant");
        let finds =
            |seed: &u64| progress::run(*seed, mutants).wrong.iter().any(|wrong| wrong.contains(symptom));
        let seed = (0..500).find(finds).unwrap_or_else(|| panic!("{name} was not found"));
        assert_eq!(
            progress::run(seed, Mutants::NONE).wrong,
            Vec::<String>::new(),
            "seed {seed} without {name}"
        );
        eprintln!("{name}: seed {seed}");
    }
}

/// Prints how many seeds find each mutant, or only `REDFENCE_MUTANT`. `REDFENCE_SIM_MUTANTS` limits the seeds.
#[cfg(feature = "mutants")]
#[test]
#[ignore = "a measurement; run scripts/mutants"]
fn the_table_of_mutants() {
    let most = crate::number("REDFENCE_SIM_MUTANTS").unwrap_or(100);
    let all = redfence_proto::mutant::Mutant::REDLOCK.iter().map(|mutant| mutant.name());
    let only = std::env::var("REDFENCE_MUTANT").ok();
    for mutant in all.filter(|name| only.as_ref().is_none_or(|only| only == name)) {
        match find(mutant, most) {
            Some((seeds, wrong)) => eprintln!("{mutant:<24} {seeds:>5} seeds  {wrong}"),
            None => eprintln!("{mutant:<24} not in {most} seeds"),
        }
    }
}
