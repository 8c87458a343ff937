//! The shipped code keeps to the rules that are proved: every step of its nodes, sessions and rejoins
//! is one of `rules/version-2.rules` and of `rules/exclusion.rules`, or with copied servers of
//! `rules/seats.rules`. They are evaluated here from the same text that the provers are asked about.
//!
//! The sources are those that ship, built once more with mutants (`model/proto`), so that the tests
//! can show what a difference is.

mod attempts;
mod clients;
mod copies;
mod exclusion;
mod joins;
mod lists;
mod mirror;
mod rounds;
mod schedules;
mod seats;
mod steps;
mod system;
mod trace;
mod traces;
mod wins;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use fastrand::Rng;
use redfence_proof::rules::Rules;
use redfence_proto::join::JoinOutcome;
use redfence_proto::mutant::{Mutant, Mutants};

use exclusion::Tally;
use joins::State;
use system::System;

/// Things that happen in one execution.
const HAPPENINGS: usize = 600;

/// Mutants that take no step which the rules forbid, and why not.
const SURVIVORS: &[(Mutant, &str)] = &[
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
];

fn rules() -> Rules {
    Rules::version_2().expect("the rules are readable")
}

fn exclusion_rules() -> Rules {
    Rules::exclusion().expect("the rules are readable")
}

fn run(tokens: Option<&Rules>, mutants: Mutants, seed: u64) -> Result<System<'_>, String> {
    let nodes = [1, 2, 3, 3, 3, 3, 3, 4, 5, 5][Rng::with_seed(!seed).usize(..10)];
    let mut system = System::new(tokens, mutants, nodes, seed);
    system.run(HAPPENINGS).map_err(|error| format!("seed {seed}: {error}"))?;
    Ok(system)
}

/// Replays these executions against the exclusion rules.
fn excludes(rules: &Rules, mutants: Mutants, seeds: Range<u64>) -> Result<Tally, String> {
    let mut total = Tally::new();
    for seed in seeds {
        let system = run(None, mutants, seed)?;
        let tally = exclusion::replay(rules, system.quorum, &system.trace);
        for (what, times) in tally.map_err(|error| format!("seed {seed}: {error}"))? {
            *total.entry(what).or_default() += times;
        }
    }
    Ok(total)
}

#[test]
fn every_request_at_any_node_is_a_proved_step_or_changes_nothing() {
    steps::check(&rules(), Mutants::NONE, 7, 300_000).unwrap();
}

#[test]
fn every_attempt_wins_what_is_proved_to_be_a_win_whatever_it_hears() {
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
fn every_run_takes_proved_steps_and_wins_what_is_proved_to_be_a_win() {
    let rules = rules();
    let mut taken: BTreeMap<&str, u64> = BTreeMap::new();
    let (mut wins, mut later, mut restored, mut joined, mut started, mut catch_ups) = (0, 0, 0, 0, 0, 0);
    for seed in 0..1_500 {
        let system = run(Some(&rules), Mutants::NONE, seed).unwrap();
        let mirror = system.tokens.expect("it was given the rules");
        for (step, times) in mirror.taken {
            *taken.entry(step).or_default() += times;
        }
        restored += system.trace.iter().filter(|fact| fact.is_restoration()).count();
        for joiner in system.joiners {
            match joiner.state {
                State::Done(JoinOutcome::Joined { .. }) => joined += 1,
                State::Done(JoinOutcome::Started { .. }) => started += 1,
                _ => {}
            }
        }
        catch_ups += mirror.catch_ups;
        wins += mirror.wins.len();
        later += mirror.wins.len().saturating_sub(1);
    }
    println!("{wins} wins, {later} of them after another; {restored} keys set again;");
    println!("{joined} joins and {started} first starts that ended well; steps: {taken:?}");
    assert!(wins > 1_000 && later > 300, "{wins} wins, {later} of them after another");
    assert!(restored > 100 && joined > 100 && started > 100, "{restored}, {joined}, {started}");
    assert!(catch_ups > 50, "{catch_ups} voters caught up");
    let described: BTreeSet<&str> = rules.actions.iter().map(|action| action.name.as_str()).collect();
    assert_eq!(taken.keys().copied().collect::<BTreeSet<_>>(), described, "steps that no run takes");
    assert!(taken.values().all(|times| *times >= 50), "{taken:?}");
}

#[test]
fn every_lease_that_the_code_believes_valid_is_a_valid_round() {
    let rules = exclusion_rules();
    let tally = excludes(&rules, Mutants::NONE, 0..400).unwrap();
    println!("{tally:?}");
    let wins = ["won grant", "won extension", "won renewal", "won check", "won break"];
    let copies = ["copied lease", "copied conflict", "copied tombstone", "pruned lease", "partial page"];
    for what in
        rules.actions.iter().map(|action| action.name.as_str()).chain(wins).chain(copies).chain(["caught up"])
    {
        assert!(tally.get(what).is_some_and(|times| *times >= 10), "too few of `{what}`: {tally:?}");
    }
}

#[test]
#[ignore = "takes half a minute"]
fn many_more_executions_keep_to_the_exclusion_rules() {
    let tally = excludes(&exclusion_rules(), Mutants::NONE, 400..10_000).unwrap();
    assert!(tally["left conflict"] >= 10, "{tally:?}");
}

/// Runs all checks in small batches, and prints the first step of the mutant that is not proved.
fn survives(mutant: Mutant, batches: u64) -> bool {
    let (tokens, exclusion, mutants) = (rules(), exclusion_rules(), Mutants::only(mutant));
    let seats = copies::rules();
    let found = (0..batches).try_for_each(|batch| {
        let seeds = 3 * batch..3 * batch + 3;
        steps::check(&tokens, mutants, batch, 500)?;
        attempts::check(&tokens, mutants, batch, 100)?;
        joins::check(&tokens, mutants, batch, 50)?;
        seeds.clone().try_for_each(|seed| run(Some(&tokens), mutants, seed).map(drop))?;
        excludes(&exclusion, mutants, seeds.clone())?;
        copies::check(&seats, mutants, seeds).map(drop)
    });
    let verdict = found.as_ref().err().and_then(|error| error.lines().next());
    println!("{:26} {}", mutant.name(), verdict.unwrap_or("survives"));
    found.is_ok()
}

#[test]
fn every_mutant_that_can_break_a_theorem_takes_a_step_that_is_not_proved() {
    let harmful = Mutant::REDLOCK.iter().filter(|mutant| SURVIVORS.iter().all(|(other, _)| other != *mutant));
    let missed: Vec<_> = harmful.filter(|mutant| survives(**mutant, 300)).collect();
    assert!(missed.is_empty(), "{missed:?}");
    let document = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/proof.md")).unwrap();
    let caught = format!("{} of the {} do", Mutant::REDLOCK.len() - SURVIVORS.len(), Mutant::REDLOCK.len());
    assert!(document.contains(&caught), "docs/proof.md does not say: {caught}");
}

#[test]
#[ignore = "takes a quarter of a minute"]
fn every_other_mutant_takes_only_proved_steps() {
    let found: Vec<_> = SURVIVORS.iter().filter(|(mutant, _)| !survives(*mutant, 70)).collect();
    assert!(found.is_empty(), "{found:?}");
}
