//! Checks that the production code refines the proved rules. Every step of its nodes, sessions and rejoins
//! must be a step of `rules/version-2.rules` and `rules/exclusion.rules`, or with copied servers of
//! `rules/seats.rules`. A store's steps must be those of `rules/fence.rules`. The tests evaluate
//! the same text that the solvers check.
//!
//! The production sources are built with mutants (`model/mutants`), to show that the tests detect a deviation.

mod attempts;
mod clients;
mod copies;
mod exclusion;
mod fence;
mod joins;
mod lists;
#[path = "../../../../proto/src/rejoin/tests/pump.rs"]
mod pump;
mod repeated_tokens;
mod rounds;
mod schedules;
mod seats;
mod steps;
mod system;
mod token_rules;
mod trace;
mod wins;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use fastrand::Rng;
use redfence_proof::rules::Rules;
use redfence_proto as proto;
use redfence_proto::mutant::{Mutant, Mutants};
use redfence_proto::rejoin::{JoinOutcome, Step};

use exclusion::StepCounts;
use system::System;

const STEPS_PER_EXECUTION: usize = 600;

/// Mutants that take no step which the rules forbid, and why not.
const SURVIVING_MUTANTS: &[(Mutant, &str)] = &[
    (Mutant::ReleaseOnlySigned, "a key may stay as long as it likes"),
    (Mutant::NeverConfirms, "an attempt may fail at any time"),
    (Mutant::ForgetAnyEpoch, "a node may be distrusted at any moment"),
    (Mutant::RestoreForgotten, "a key may stay as long as it likes"),
    (Mutant::CapMoves, "the rules have no maximum hold"),
    (Mutant::LongerLifeForgotten, "a key may stay as long as it likes"),
    (Mutant::AbsentSettles, "a key may stay as long as it likes"),
    (Mutant::NoCatchUp, "a run may always draw a new epoch"),
    (Mutant::ReleaseIgnoresEpoch, "a key may stay as long as it likes"),
    (Mutant::ConflictWithoutOwners, "a key may stay as long as it likes"),
    (Mutant::RefusalSettles, "a key may stay as long as it likes"),
    (Mutant::ResendIgnored, "a key may stay as long as it likes"),
    (Mutant::LostVoteIsRestart, "the rules assume that no bootstrap relies on a server with a successor"),
    (Mutant::NoRollCall, "the rules assume that no lease outlasts a bootstrap of empty nodes"),
];

fn rules() -> Rules {
    Rules::version_2().expect("the rules are readable")
}

fn exclusion_rules() -> Rules {
    Rules::exclusion().expect("the rules are readable")
}

fn run(token_rules: Option<&Rules>, mutants: Mutants, seed: u64) -> Result<System<'_>, String> {
    let nodes = [1, 2, 3, 3, 3, 3, 3, 4, 5, 5][Rng::with_seed(!seed).usize(..10)];
    let mut system = System::new(token_rules, mutants, nodes, seed);
    system.run(STEPS_PER_EXECUTION).map_err(|error| format!("seed {seed}: {error}"))?;
    Ok(system)
}

/// Replays these executions against the exclusion rules.
fn check_exclusion(rules: &Rules, mutants: Mutants, seeds: Range<u64>) -> Result<StepCounts, String> {
    let mut total = StepCounts::new();
    for seed in seeds {
        let system = run(None, mutants, seed)?;
        let counts = exclusion::replay(rules, system.quorum, &system.trace);
        for (name, times) in counts.map_err(|error| format!("seed {seed}: {error}"))? {
            *total.entry(name).or_default() += times;
        }
    }
    Ok(total)
}

#[test]
fn every_request_at_any_node_is_a_proved_step_or_changes_nothing() {
    steps::check(&rules(), Mutants::NONE, 7, 300_000).unwrap();
}

#[test]
fn with_arbitrary_replies_every_reported_win_is_a_win_of_the_rules() {
    let wins = attempts::check(&rules(), Mutants::NONE, 9, 30_000).unwrap();
    assert!(wins > 5_000, "{wins} wins");
}

#[test]
fn every_join_takes_proved_steps_whatever_happens_to_the_nodes_between_them() {
    let successes = joins::check(&rules(), Mutants::NONE, 3, 30_000).unwrap();
    println!("{successes} joins gave a node an epoch");
    assert!(successes > 5_000, "{successes} joins gave a node an epoch");
}

#[test]
fn every_execution_follows_the_token_rules() {
    let rules = rules();
    let mut taken: BTreeMap<&str, u64> = BTreeMap::new();
    let mut wins = 0;
    let mut later = 0;
    let mut restored = 0;
    let mut joined = 0;
    let mut bootstrapped = 0;
    let mut catch_ups = 0;
    for seed in 0..1_500 {
        let system = run(Some(&rules), Mutants::NONE, seed).unwrap();
        let token_rules = system.token_rules.expect("it was given the rules");
        for (step, times) in token_rules.taken {
            *taken.entry(step).or_default() += times;
        }
        restored += system.trace.iter().filter(|trace_event| trace_event.is_restoration()).count();
        for joiner in system.joiners {
            match joiner.pump.step {
                Step::Done(JoinOutcome::Joined { .. }) => joined += 1,
                Step::Done(JoinOutcome::Started { .. }) => bootstrapped += 1,
                _ => {}
            }
        }
        catch_ups += token_rules.catch_ups;
        wins += token_rules.wins.len();
        later += token_rules.wins.len().saturating_sub(1);
    }
    println!("{wins} wins, {later} of them after another; {restored} keys set again;");
    println!("{joined} joins and {bootstrapped} first starts that ended well; steps: {taken:?}");
    assert!(wins > 1_000 && later > 300, "{wins} wins, {later} of them after another");
    assert!(restored > 100 && joined > 100 && bootstrapped > 100, "{restored}, {joined}, {bootstrapped}");
    assert!(catch_ups > 50, "{catch_ups} voters caught up");
    let described: BTreeSet<&str> = rules.actions.iter().map(|action| action.name.as_str()).collect();
    assert_eq!(taken.keys().copied().collect::<BTreeSet<_>>(), described, "steps that no run takes");
    assert!(taken.values().all(|times| *times >= 50), "{taken:?}");
}

#[test]
fn every_lease_that_the_code_believes_valid_is_a_valid_round() {
    let rules = exclusion_rules();
    let counts = check_exclusion(&rules, Mutants::NONE, 0..400).unwrap();
    println!("{counts:?}");
    let wins = ["won grant", "won extension", "won renewal", "won check", "won break"];
    let copies = ["copied lease", "copied conflict", "copied tombstone", "pruned lease", "partial page"];
    for name in
        rules.actions.iter().map(|action| action.name.as_str()).chain(wins).chain(copies).chain(["caught up"])
    {
        assert!(counts.get(name).is_some_and(|times| *times >= 10), "too few of `{name}`: {counts:?}");
    }
}

#[test]
#[ignore = "long: takes half a minute"]
fn many_more_executions_keep_to_the_exclusion_rules() {
    let counts = check_exclusion(&exclusion_rules(), Mutants::NONE, 400..10_000).unwrap();
    assert!(counts["left conflict"] >= 10, "{counts:?}");
}

/// Runs all checks in small batches, and prints the first step of the mutant that is not proved.
fn survives(mutant: Mutant, batches: u64) -> bool {
    let token_rules = rules();
    let exclusion = exclusion_rules();
    let mutants = Mutants::only(mutant);
    let seats = copies::rules();
    let found = (0..batches).try_for_each(|batch| {
        let seeds = 3 * batch..3 * batch + 3;
        steps::check(&token_rules, mutants, batch, 500)?;
        attempts::check(&token_rules, mutants, batch, 100)?;
        joins::check(&token_rules, mutants, batch, 50)?;
        seeds.clone().try_for_each(|seed| run(Some(&token_rules), mutants, seed).map(drop))?;
        check_exclusion(&exclusion, mutants, seeds.clone())?;
        copies::check(&seats, mutants, seeds).map(drop)
    });
    let verdict = found.as_ref().err().and_then(|error| error.lines().next());
    println!("{:26} {}", mutant.name(), verdict.unwrap_or("survives"));
    found.is_ok()
}

fn can_break_a_theorem(mutant: &Mutant) -> bool {
    Mutant::REDLOCK.contains(mutant) && SURVIVING_MUTANTS.iter().all(|(other, _)| other != mutant)
}

#[test]
#[ignore = "long: takes ten seconds"]
fn every_mutant_that_can_break_a_theorem_takes_a_step_that_is_not_proved() {
    let harmful = Mutant::ALL.iter().filter(|mutant| can_break_a_theorem(mutant));
    let missed: Vec<_> = harmful.filter(|mutant| survives(**mutant, 300)).collect();
    assert!(missed.is_empty(), "{missed:?}");
}

#[test]
fn the_manual_counts_the_mutants_that_can_break_a_theorem() {
    let document = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/README.md")).unwrap();
    let caught =
        format!("{} of the {} do", Mutant::REDLOCK.len() - SURVIVING_MUTANTS.len(), Mutant::REDLOCK.len());
    assert!(document.contains(&caught), "model/proof/README.md does not say: {caught}");
}

#[test]
#[ignore = "long: takes half a minute"]
fn every_other_mutant_takes_only_proved_steps() {
    let others = Mutant::ALL.iter().filter(|mutant| !can_break_a_theorem(mutant));
    let found: Vec<_> = others.filter(|mutant| !survives(**mutant, 70)).collect();
    assert!(found.is_empty(), "{found:?}");
}

#[test]
fn the_manual_lists_all_mutants() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/mutants.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (table, _) = page.split_once("end of the generated part").unwrap();
    for name in Mutant::ALL.iter().map(|mutant| mutant.name()) {
        assert!(table.contains(&format!("| `{name}` |")), "{name} has no row; run scripts/mutants");
    }
}
