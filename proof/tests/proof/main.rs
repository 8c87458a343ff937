//! Checks the proofs with two solvers, that every wrong variant breaks its proof, and that no proof is
//! vacuous.
//!
//! Tests whose solver is missing are ignored, or fail with `REDFENCE_REQUIRE_LIVE=1`. A final report lists
//! how many obligations each solver proved, and how long it took. The obligations' files remain in
//! `target/tmp/proof`.
//!
//! For the proofs of exclusion and of seats, cvc5 and all but a few wrong variants run only with `--ignored`.

mod queries;
mod report;

use libtest_mimic::{Arguments, Completion, Failed, Trial};
use redfence_proof::prover::Prover;
use redfence_proof::rules::Rules;

use queries::Proof;

/// The slow proofs, each with the wrong variants that are checked even without `--ignored`.
const QUICK_CONTROLS: [(&str, &[&str]); 2] = [
    ("exclusion", &["minority", "no-margin", "grant-beside-rival", "no-copy"]),
    ("seats", &["same-generation", "limit-copies-of-a-majority"]),
];

fn main() {
    let arguments = Arguments::from_args();
    let mut trials = Vec::new();
    for (name, rules) in Rules::all().expect("the rules are readable") {
        let proof: &'static Proof = Box::leak(Box::new(Proof::new(name, rules)));
        let controls = QUICK_CONTROLS.iter().find(|(long, _)| *long == name).map(|(_, controls)| *controls);
        let (is_long, controls) = (controls.is_some(), controls.unwrap_or_default());
        for prover in Prover::ALL {
            for part in proof.parts() {
                let test = format!("{name}::{prover}::{part}");
                let proves = trial(test, prover, move || proof.prove(prover, part));
                trials.push(proves.with_ignored_flag(is_long && prover == Prover::Cvc5));
            }
        }
        for possibility in &proof.possible {
            let test = format!("{name}::possible::{}", possibility.about);
            // Skip the vacuity checks of `seats.rules` by default, because they are slow. Its example
            // schedules always run.
            let is_slow = name == "seats" && possibility.part == "possible";
            trials.push(
                trial(test, Prover::Z3, move || proof.check_satisfiable(possibility))
                    .with_ignored_flag(is_slow),
            );
        }
        for &control in controls {
            assert!(
                proof.rules.edits.iter().any(|edit| edit.name == control),
                "{name} has no variant {control}"
            );
        }
        for edit in &proof.rules.edits {
            let is_long = is_long && !controls.contains(&edit.name.as_str());
            if edit.breaks {
                let test = format!("{name}::wrong::{}", edit.name);
                trials.push(
                    trial(test, Prover::Z3, move || proof.check_refuted(edit)).with_ignored_flag(is_long),
                );
            } else {
                for prover in Prover::ALL {
                    let test = format!("{name}::harmless::{prover}::{}", edit.name);
                    let harmless = trial(test, prover, move || proof.check_harmless(prover, edit));
                    trials.push(harmless.with_ignored_flag(is_long));
                }
            }
            if let Some(schedule) = &edit.violation {
                let test = format!("{name}::violation::{}", edit.name);
                let violated = trial(test, Prover::Z3, move || proof.check_violation(edit, schedule));
                trials.push(violated.with_ignored_flag(is_long));
            }
        }
    }
    let conclusion = libtest_mimic::run(&arguments, trials);
    report::print();
    conclusion.exit();
}

/// A test that is ignored if its solver is missing, unless `REDFENCE_REQUIRE_LIVE` is 1.
fn trial(name: String, prover: Prover, test: impl FnOnce() -> Result<(), String> + Send + 'static) -> Trial {
    let required = std::env::var_os("REDFENCE_REQUIRE_LIVE").is_some_and(|value| value == "1");
    Trial::ignorable_test(name, move || match prover.version() {
        Err(reason) if required => Err(format!("REDFENCE_REQUIRE_LIVE is set, but {reason}").into()),
        Err(reason) => Ok(Completion::ignored_with(reason)),
        Ok(_) => test().map(|()| Completion::Completed).map_err(Failed::from),
    })
}
