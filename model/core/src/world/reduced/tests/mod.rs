//! The reduced model follows random runs of the whole model, and fails to if a reduction omits more than it may.
//!
//! Equal verdicts would not show that: a reduction can lose runs without losing the last violation.

mod draw;
mod follow;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use fastrand::Rng;
use redfence_proto::mutant::Mutants;

use self::follow::{Sabotage, Simulation, Tally};
use super::state::Step;
use super::{Reduced, is_reducible};
use crate::check::{AnyModel, Control, Search, System};
use crate::world::{Faults, Hint, JoinTask, MAX_NODES, Property, Settings, Time, World};

const DRIFT: Settings = Settings {
    time: Time::Timed { ttl: 3, margin: 1, fast: 1, slow: 0 },
    faults: Faults { pause: 1, partition: 1, ..Faults::NONE },
    abandon: false,
    ..Settings::BASIC.plain()
};
const UNEQUAL_COUNTERS: Settings = Settings { counters: [2, 0, 0, 0, 0], ..DRIFT };
const SMALL_MARGIN: Settings =
    Settings { time: Time::Timed { ttl: 3, margin: 0, fast: 2, slow: 1 }, ..UNEQUAL_COUNTERS };
const LOST_KEYS: Settings =
    Settings { faults: Faults { jump: 1, evict: 1, ..DRIFT.faults }, ..UNEQUAL_COUNTERS };
const ONLY_PAUSE: Settings = Settings { faults: Faults { pause: 2, ..Faults::NONE }, ..DRIFT };
const NO_PAUSE: Settings =
    Settings { faults: Faults { partition: 2, ..Faults::NONE }, abandon: true, ..DRIFT };
const TWO_ATTEMPTS: Settings = Settings { attempts: 2, ..UNEQUAL_COUNTERS };
const EXTENSIONS: Settings = Settings { faults: Faults { extend: 2, ..DRIFT.faults }, ..UNEQUAL_COUNTERS };
const EMPTY_RESTART: Settings = Settings {
    joiners: &[JoinTask::new(2)],
    snapshots: true,
    atomic_reads: true,
    faults: Faults { wipe: 1, ..DRIFT.faults },
    ..UNEQUAL_COUNTERS
};

/// The runs of each drawn setting, and the states that the search for one of them may expand.
const RUNS_OF_SETTING: u64 = 25;
const MAX_EXPANDED: usize = 2_000;

#[test]
fn the_reduced_model_follows_runs_of_random_settings_with_two_clients() {
    assert_follows::<3, 2>(600);
    assert_follows::<2, 2>(100);
    assert_follows::<5, 2>(30);
}

#[test]
fn the_reduced_model_follows_runs_of_random_settings_with_three_clients() {
    assert_follows::<3, 3>(300);
    assert_follows::<5, 3>(30);
}

#[test]
#[ignore = "long"]
fn the_reduced_model_follows_runs_of_many_more_settings() {
    assert_follows::<3, 2>(10_000);
    assert_follows::<2, 2>(2_000);
    assert_follows::<5, 2>(1_000);
    assert_follows::<3, 3>(4_000);
    assert_follows::<5, 3>(1_000);
}

#[test]
fn a_reduction_that_omits_more_misses_a_run() {
    for (sabotage, settings) in [
        (Sabotage::ResetNodesEarly, DRIFT),
        (Sabotage::ResetLateWriter, DRIFT),
        (Sabotage::OmitPauses, ONLY_PAUSE),
        (Sabotage::OmitPartitions, NO_PAUSE),
        (Sabotage::OmitFailures, DRIFT),
        (Sabotage::ForgetLateGrants, DRIFT),
        (Sabotage::ForgetLateConfirms, UNEQUAL_COUNTERS),
        (Sabotage::MergeDespiteKeyLoss, LOST_KEYS),
        (Sabotage::MergeDespiteShortKey, SMALL_MARGIN),
        (Sabotage::OmitHints, TWO_ATTEMPTS),
        (Sabotage::ForgetLateGrants, TWO_ATTEMPTS),
        (Sabotage::MergeDespiteShortKey, EXTENSIONS),
        (Sabotage::ForgetLateGrants, EXTENSIONS),
        (Sabotage::HideLeftoversFromJoiner, EMPTY_RESTART),
        (Sabotage::MergeDespiteShortKey, EMPTY_RESTART),
    ] {
        let missed = Simulation::<3, 2>::new(settings, Some(sabotage)).follow_runs(
            0..2_000,
            usize::MAX,
            &mut Tally::default(),
        );
        assert!(missed.is_err(), "{sabotage:?} went unnoticed in {settings:?}");
    }
}

/// A search expands one state per fingerprint, which omits the numbering of nodes and clients, and dead sessions.
#[test]
fn reduced_states_with_one_fingerprint_have_equivalent_successors() {
    assert_twins_agree::<3, 2>(60);
    assert_twins_agree::<5, 3>(20);
}

fn assert_twins_agree<const N: usize, const C: usize>(settings_count: usize) {
    let mut random = Rng::with_seed(0);
    let mut compared = 0;
    for _ in 0..settings_count {
        let settings = Settings { symmetric: true, ..draw::reducible(N, C, &mut random) };
        let reduced = Reduced::<N, C>(Arc::new(World::new(settings)));
        let mut first_met = HashMap::new();
        for _ in 0..100 {
            let mut next = Some(reduced.start());
            while let Some(state) = next {
                let mut steps = Vec::new();
                reduced.enabled(&state, &mut steps);
                let successors: BTreeSet<u64> =
                    steps.iter().map(|step| reduced.step(&state, *step).fingerprint()).collect();
                let (twin, expected) = first_met
                    .entry(state.fingerprint())
                    .or_insert_with(|| (state.clone(), successors.clone()));
                assert_eq!(successors, *expected, "{settings:?}\n{state:#?}\nand its twin\n{twin:#?}");
                compared += usize::from(state != *twin);
                // Other steps than requests mostly end an attempt, so they are chosen less often.
                if steps.iter().any(|step| matches!(step, Step::Request { .. })) && random.usize(..4) > 0 {
                    steps.retain(|step| matches!(step, Step::Request { .. }));
                }
                next = random.choice(steps).map(|step| reduced.step(&state, step));
            }
        }
    }
    assert!(compared > 300 * settings_count, "only {compared} states had a twin");
}

#[test]
fn settings_and_invariants_without_an_argument_are_not_reducible() {
    let mutants = Mutants::named("no-write-back").expect("a mutant");
    assert!(is_reducible(&DRIFT, Property::TokenOrder));
    assert!(!is_reducible(&DRIFT, Property::ReleaseSafety));
    for settings in [
        Settings { attempts: 2, ..EMPTY_RESTART },
        Settings { clients: 3, ..EMPTY_RESTART },
        Settings { joiners: &const { [JoinTask::new(2), JoinTask::new(3)] }, ..EMPTY_RESTART },
        Settings { attempts: 2, ..EXTENSIONS },
        Settings { attempts: 2, joiners: &[], ..EMPTY_RESTART },
        Settings { faults: Faults { extend: 1, ..EMPTY_RESTART.faults }, ..EMPTY_RESTART },
        Settings { time: Time::Untimed, ..DRIFT },
        Settings { node_timeout: 1, ..DRIFT },
        Settings { hint: Hint::Any(2), ..DRIFT },
        Settings { mutants, ..DRIFT },
        Settings { faults: Faults { rollback: 1, ..Faults::NONE }, ..DRIFT },
        Settings { faults: Faults { loss: 1, ..Faults::NONE }, ..DRIFT },
    ] {
        assert!(!is_reducible(&settings, Property::TokenOrder), "{settings:?}");
    }
}

/// No verdict on a mutant comes from the reduced model. This shows that its searches are able to fail.
#[test]
fn the_reduced_model_finds_a_wrong_rejoin_and_a_missing_confirm_round() {
    let equal = [0; MAX_NODES];
    for (mutant, settings, invariant) in [
        ("no-copy", Settings { counters: equal, ..EMPTY_RESTART }, Property::MutualExclusion),
        ("no-write-back", Settings { counters: equal, ..TWO_ATTEMPTS }, Property::TokenOrder),
    ] {
        let mutants = Mutants::named(mutant).expect("a mutant");
        let world = World::<3, 2>::new(Settings { mutants, symmetric: true, ..settings });
        let model = Arc::new(AnyModel::new(Arc::new(Reduced(Arc::new(world))), vec![invariant]));
        let found = model.find(Search::Verdict(1), &Control::default(), &[invariant.as_str()], &[]);
        assert!(found.path.is_some(), "{mutant}");
    }
}

fn assert_follows<const N: usize, const C: usize>(settings_count: u64) {
    let mut tally = Tally::default();
    for seed in 0..settings_count {
        let settings = draw::reducible(N, C, &mut Rng::with_seed(seed));
        let seeds = seed * RUNS_OF_SETTING..(seed + 1) * RUNS_OF_SETTING;
        if let Err(missed) =
            Simulation::<N, C>::new(settings, None).follow_runs(seeds, MAX_EXPANDED, &mut tally)
        {
            panic!("{settings:?}\n{missed}");
        }
    }
    println!("{N} nodes, {C} clients: {tally:?}");
    assert!(tally.contended > tally.followed / 20, "{tally:?}");
    assert!(tally.cut < tally.followed / 10, "{tally:?}");
}
