//! Collects solver statistics, and prints them after the tests.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use redfence_proof::obligation::Obligation;
use redfence_proof::prover::{Prover, Verdict};

struct SolverRun {
    proof: &'static str,
    prover: Prover,
    category: String,
    obligation: String,
    verdicts: Vec<Verdict>,
    elapsed: Duration,
}

static SOLVER_RUNS: Mutex<Vec<SolverRun>> = Mutex::new(Vec::new());
static REFUTED: Mutex<Vec<String>> = Mutex::new(Vec::new());

pub(crate) fn record_run(
    proof: &'static str,
    prover: Prover,
    category: &str,
    obligation: &Obligation,
    verdicts: &[Verdict],
    elapsed: Duration,
) {
    let category = if matches!(category, "rules" | "possible") { category } else { "edits" };
    let subject = if verdicts.len() == 1 { &obligation.about } else { "*" };
    let obligation = format!("{}-{subject}", obligation.part);
    let run = SolverRun {
        proof,
        prover,
        category: category.into(),
        obligation,
        verdicts: verdicts.to_vec(),
        elapsed,
    };
    SOLVER_RUNS.lock().unwrap_or_else(PoisonError::into_inner).push(run);
}

pub(crate) fn record_refutation(proof: &str, edit: &str, obligation: &Obligation) {
    let line = format!("  {proof} {edit:<28} {} loses {}", obligation.part, obligation.about);
    REFUTED.lock().unwrap_or_else(PoisonError::into_inner).push(line);
}

pub(crate) fn print() {
    let runs = SOLVER_RUNS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut rows: BTreeMap<_, Vec<&SolverRun>> = BTreeMap::new();
    for run in runs.iter() {
        rows.entry((run.proof, &run.category, run.prover)).or_default().push(run);
    }
    let versions: Vec<_> = Prover::ALL.into_iter().flat_map(Prover::version).collect();
    if rows.is_empty() {
        return;
    }
    println!("{}: obligations, verdicts, seconds of the prover:", versions.join(", "));
    for ((proof, category, prover), runs) in rows {
        let verdicts = || runs.iter().flat_map(|run| &run.verdicts);
        let count = |verdict| verdicts().filter(|run| **run == verdict).count();
        let seconds: f64 = runs.iter().map(|run| run.elapsed.as_secs_f64()).sum();
        let slowest =
            runs.iter().max_by_key(|run| run.elapsed).map(|run| (&run.obligation, run.elapsed.as_secs_f64()));
        let (name, longest) = slowest.map_or((String::new(), 0.0), |(name, elapsed)| (name.clone(), elapsed));
        println!(
            "  {proof} {category:<8} {prover:<4} {:>4}: {:>3} unsat {:>3} sat {} unknown {seconds:>6.1} s, the slowest {longest:.2} s ({name})",
            verdicts().count(),
            count(Verdict::Unsat),
            count(Verdict::Sat),
            count(Verdict::Unknown),
        );
    }
    let mut refuted = REFUTED.lock().unwrap_or_else(PoisonError::into_inner);
    refuted.sort();
    if !refuted.is_empty() {
        println!("Wrong rules, and the first conjunct or goal that each loses:\n{}", refuted.join("\n"));
    }
    let of_z3 = runs.iter().filter(|run| run.prover == Prover::Z3 && run.category == "rules");
    let proved = of_z3.flat_map(|run| &run.verdicts).filter(|verdict| **verdict == Verdict::Unsat).count();
    println!("proof: z3 proved {proved} obligations, and refuted {} wrong rules", refuted.len());
}
