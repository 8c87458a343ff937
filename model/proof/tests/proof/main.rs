//! Checks the proofs with two solvers, that every wrong variant breaks its proof, and that no proof is
//! vacuous.
//!
//! One test stands for all those of a missing solver. It is ignored, or fails with `REDFENCE_REQUIRE_LIVE=1`. A
//! final report lists how many obligations each solver proved, and how long it took. The obligations' files
//! remain in `target/tmp/proof`.
//!
//! For the proofs of exclusion and of seats, cvc5 and all but a few wrong variants run only with `--ignored`.

mod queries;
mod report;

use libtest_mimic::{Arguments, Completion, Failed, Trial};
use redfence_proof::prover::Prover;
use redfence_proof::rules::{Edit, Rules};

use queries::Proof;

/// The slow proofs, each with the wrong variants that are checked even without `--ignored`.
const QUICK_CONTROLS: [(&str, &[&str]); 2] = [
    ("exclusion", &["minority", "no-margin", "grant-beside-rival", "no-copy"]),
    ("seats", &["same-generation", "limit-copies-of-a-majority"]),
];

fn main() {
    let arguments = Arguments::from_args();
    let mut trials = Vec::new();
    let rules = Rules::all().expect("the rules are readable");
    let proofs: Vec<Proof> = rules.into_iter().map(|(name, rules)| Proof::new(name, rules)).collect();
    let proofs: &'static [Proof] = proofs.leak();
    for prover in Prover::ALL {
        match prover.version() {
            Ok(_) => trials.extend(proofs.iter().flat_map(|proof| trials_of(proof, prover))),
            Err(reason) => trials.push(missing_solver(prover, reason)),
        }
    }
    let conclusion = libtest_mimic::run(&arguments, trials);
    report::print();
    conclusion.exit();
}

/// The tests of one proof with one solver. Only z3 searches for models.
fn trials_of(proof: &'static Proof, prover: Prover) -> Vec<Trial> {
    let name = proof.name;
    let controls = QUICK_CONTROLS.iter().find(|(long, _)| *long == name).map(|(_, controls)| *controls);
    let is_slow = controls.is_some();
    let controls = controls.unwrap_or_default();
    for &control in controls {
        assert!(proof.rules.edits.iter().any(|edit| edit.name == control), "{name} has no variant {control}");
    }
    let is_long = |edit: &Edit| is_slow && !controls.contains(&edit.name.as_str());

    let mut trials = Vec::new();
    for part in proof.parts() {
        let proves = trial(format!("{name}::{prover}::{part}"), move || proof.prove(prover, part));
        trials.push(proves.with_ignored_flag(is_slow && prover == Prover::Cvc5));
    }
    for edit in proof.rules.edits.iter().filter(|edit| !edit.breaks) {
        let test = format!("{name}::harmless::{prover}::{}", edit.name);
        trials.push(trial(test, move || proof.check_harmless(prover, edit)).with_ignored_flag(is_long(edit)));
    }
    if prover != Prover::Z3 {
        return trials;
    }
    for possibility in &proof.possible {
        let test = format!("{name}::possible::{}", possibility.about);
        // The vacuity checks of `seats.rules` are slow. Its example schedules always run.
        let is_long = name == "seats" && possibility.part == "possible";
        trials.push(trial(test, move || proof.check_satisfiable(possibility)).with_ignored_flag(is_long));
    }
    for edit in &proof.rules.edits {
        if edit.breaks {
            let test = format!("{name}::wrong::{}", edit.name);
            trials.push(trial(test, move || proof.check_refuted(edit)).with_ignored_flag(is_long(edit)));
        }
        if let Some(schedule) = &edit.violation {
            let test = format!("{name}::violation::{}", edit.name);
            let violated = trial(test, move || proof.check_violation(edit, schedule));
            trials.push(violated.with_ignored_flag(is_long(edit)));
        }
    }
    trials
}

fn trial(name: String, test: impl FnOnce() -> Result<(), String> + Send + 'static) -> Trial {
    Trial::test(name, move || test().map_err(Failed::from))
}

fn missing_solver(prover: Prover, reason: String) -> Trial {
    let is_required = std::env::var_os("REDFENCE_REQUIRE_LIVE").is_some_and(|value| value == "1");
    Trial::ignorable_test(format!("every_test_of_{prover}"), move || {
        if is_required {
            return Err(format!("REDFENCE_REQUIRE_LIVE is set, but {reason}").into());
        }
        Ok(Completion::ignored_with(reason))
    })
}
