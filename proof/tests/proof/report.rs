//! What is printed at the end.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use redfence_proof::obligation::Obligation;
use redfence_proof::prover::{Prover, Verdict};

struct Asked {
    version: &'static str,
    prover: Prover,
    about: String,
    obligation: String,
    verdicts: Vec<Verdict>,
    took: Duration,
}

static ASKED: Mutex<Vec<Asked>> = Mutex::new(Vec::new());
static REFUTED: Mutex<Vec<String>> = Mutex::new(Vec::new());

pub(crate) fn asked(
    version: &'static str,
    prover: Prover,
    about: &str,
    obligation: &Obligation,
    verdicts: &[Verdict],
    took: Duration,
) {
    let about = if matches!(about, "rules" | "possible") { about } else { "edits" };
    let subject = if verdicts.len() == 1 { &obligation.about } else { "*" };
    let obligation = format!("{}-{subject}", obligation.part);
    let asked = Asked { version, prover, about: about.into(), obligation, verdicts: verdicts.to_vec(), took };
    ASKED.lock().unwrap_or_else(PoisonError::into_inner).push(asked);
}

pub(crate) fn refuted(version: &str, edit: &str, obligation: &Obligation) {
    let line = format!("  {version} {edit:<28} {} loses {}", obligation.part, obligation.about);
    REFUTED.lock().unwrap_or_else(PoisonError::into_inner).push(line);
}

pub(crate) fn print() {
    let asked = ASKED.lock().unwrap_or_else(PoisonError::into_inner);
    let mut rows: BTreeMap<_, Vec<&Asked>> = BTreeMap::new();
    for one in asked.iter() {
        rows.entry((one.version, &one.about, one.prover)).or_default().push(one);
    }
    let versions: Vec<_> = Prover::ALL.into_iter().flat_map(Prover::version).collect();
    if rows.is_empty() {
        return;
    }
    println!("{}: obligations, verdicts, seconds of the prover:", versions.join(", "));
    for ((version, about, prover), asked) in rows {
        let verdicts = || asked.iter().flat_map(|one| &one.verdicts);
        let count = |verdict| verdicts().filter(|one| **one == verdict).count();
        let seconds: f64 = asked.iter().map(|one| one.took.as_secs_f64()).sum();
        let slowest =
            asked.iter().max_by_key(|one| one.took).map(|one| (&one.obligation, one.took.as_secs_f64()));
        let (name, longest) = slowest.map_or((String::new(), 0.0), |(name, took)| (name.clone(), took));
        println!(
            "  {version} {about:<8} {prover:<4} {:>4}: {:>3} unsat {:>3} sat {} unknown {seconds:>6.1} s, the slowest {longest:.2} s ({name})",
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
}
