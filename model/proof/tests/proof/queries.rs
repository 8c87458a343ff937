//! The solver queries for one rules file.

use std::path::PathBuf;
use std::time::Instant;

use redfence_proof::obligation::Obligation;
use redfence_proof::prover::{Prover, Verdict};
use redfence_proof::rules::{Edit, Rules, Schedule};

use crate::report;

/// A batch takes about a second. A solver that needs much longer is unlikely to finish.
const TIMEOUT_SECONDS: u32 = 30;

pub(crate) struct Proof {
    pub(crate) name: &'static str,
    pub(crate) rules: Rules,
    obligations: Vec<Obligation>,
    pub(crate) possible: Vec<Obligation>,
}

impl Proof {
    pub(crate) fn new(name: &'static str, rules: Rules) -> Self {
        let obligations = rules.obligations().expect("the rules can be written");
        let mut possible = rules.possibilities().expect("the rules can be written");
        let examples = rules.examples.iter().map(|(name, schedule)| rules.execution(name, schedule));
        possible.extend(examples.map(|example| example.expect("the schedule can be written")));
        Self { name, rules, obligations, possible }
    }

    /// The groups of obligations: the initial state, the lemmas, the goals and each step.
    pub(crate) fn parts(&self) -> Vec<&str> {
        let mut parts: Vec<&str> =
            self.obligations.iter().map(|obligation| obligation.part.as_str()).collect();
        parts.dedup();
        parts
    }

    /// Proves all obligations of one part.
    pub(crate) fn prove(&self, prover: Prover, part: &str) -> Result<(), String> {
        let obligations: Vec<_> =
            self.obligations.iter().filter(|obligation| obligation.part == part).collect();
        let unproven = self.unproved(prover, "rules", &obligations)?;
        if unproven.is_empty() { Ok(()) } else { Err(format!("{prover}: {}", unproven.join(", "))) }
    }

    /// Checks that the query has a model. Uses z3, because cvc5 does not search for models over
    /// unbounded integers.
    pub(crate) fn check_satisfiable(&self, possibility: &Obligation) -> Result<(), String> {
        match self.solve(Prover::Z3, "possible", possibility)? {
            Verdict::Sat => Ok(()),
            verdict => Err(format!("{} is {verdict}: what is proved may be empty", possibility.file_name())),
        }
    }

    /// The obligations that an edit changes. Other tests prove the rest.
    fn changed_by(&self, edit: &Edit) -> Result<Vec<Obligation>, String> {
        let mut edited = self.rules.with(edit)?.obligations()?;
        edited.retain(|obligation| !self.obligations.contains(obligation));
        Ok(edited)
    }

    /// Every obligation still holds with a harmless variant.
    pub(crate) fn check_harmless(&self, prover: Prover, edit: &Edit) -> Result<(), String> {
        let changed = self.changed_by(edit)?;
        let unproven = self.unproved(prover, &edit.name, &changed.iter().collect::<Vec<_>>())?;
        if unproven.is_empty() { Ok(()) } else { Err(format!("{prover}: {}", unproven.join(", "))) }
    }

    /// z3 refutes an obligation of a wrong variant.
    pub(crate) fn check_refuted(&self, edit: &Edit) -> Result<(), String> {
        let changed = self.changed_by(edit)?;
        let mut unknown = Vec::new();
        let is_named = |obligation: &&Obligation| {
            edit.loses
                .as_ref()
                .is_none_or(|(part, about)| obligation.part == *part && obligation.about == *about)
        };
        for obligation in changed.iter().filter(is_named) {
            match self.solve(Prover::Z3, &edit.name, obligation)? {
                Verdict::Sat => {
                    report::record_refutation(self.name, &edit.name, obligation);
                    return Ok(());
                }
                Verdict::Unknown => unknown.push(obligation.file_name()),
                Verdict::Unsat => {}
            }
        }
        Err(format!(
            "nothing is refuted with the wrong rule: {} (undecided: {})",
            edit.words,
            unknown.join(", ")
        ))
    }

    /// The schedule violates its theorem with the wrong rule, and does not with the correct one.
    pub(crate) fn check_violation(&self, edit: &Edit, schedule: &Schedule) -> Result<(), String> {
        let wrong = self.rules.with(edit)?.execution("wrong", schedule)?;
        let correct = self.rules.execution("correct", schedule)?;
        match self.solve_batch(Prover::Z3, &edit.name, &[&wrong, &correct])?[..] {
            [Verdict::Sat, Verdict::Unsat] => Ok(()),
            ref verdicts => Err(format!("with and without the wrong rule, the schedule is {verdicts:?}")),
        }
    }

    fn unproved(&self, prover: Prover, category: &str, all: &[&Obligation]) -> Result<Vec<String>, String> {
        let mut unproven = Vec::new();
        for batch in all.chunks(prover.batch()) {
            let verdicts = batch.iter().zip(self.solve_batch(prover, category, batch)?);
            let unproved = verdicts.filter(|(_, verdict)| *verdict != Verdict::Unsat);
            unproven.extend(
                unproved.map(|(obligation, verdict)| format!("{} is {verdict}", obligation.file_name())),
            );
        }
        Ok(unproven)
    }

    fn solve(&self, prover: Prover, category: &str, obligation: &Obligation) -> Result<Verdict, String> {
        Ok(self.solve_batch(prover, category, &[obligation])?[0])
    }

    /// Solves a batch in one process. The file is named after the first obligation.
    #[expect(clippy::disallowed_methods, reason = "how long a prover takes is no part of a run that replays")]
    fn solve_batch(
        &self,
        prover: Prover,
        category: &str,
        batch: &[&Obligation],
    ) -> Result<Vec<Verdict>, String> {
        let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("proof").join(self.name).join(category);
        std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
        // Each solver gets its own file, because they run concurrently.
        let file = folder.join(format!("{prover}-{}", batch[0].file_name()));
        let texts: Vec<_> = batch.iter().map(|obligation| obligation.text.as_str()).collect();
        std::fs::write(&file, texts.join("(reset)\n")).map_err(|error| error.to_string())?;
        let start = Instant::now();
        let verdicts = prover.ask(&file, batch.len(), TIMEOUT_SECONDS)?;
        report::record_run(self.name, prover, category, batch[0], &verdicts, start.elapsed());
        Ok(verdicts)
    }
}
