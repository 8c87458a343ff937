//! What is asked about one version of the protocol.

use std::path::PathBuf;
use std::time::Instant;

use redfence_proof::obligation::Obligation;
use redfence_proof::prover::{Prover, Verdict};
use redfence_proof::rules::{Edit, Rules, Schedule};

use crate::report;

/// A batch takes about a second; a prover that needs longer has lost its way.
const SECONDS: u32 = 30;

pub(crate) struct Version {
    name: &'static str,
    pub(crate) rules: Rules,
    obligations: Vec<Obligation>,
    pub(crate) possible: Vec<Obligation>,
}

impl Version {
    pub(crate) fn new(name: &'static str, rules: Rules) -> Self {
        let obligations = rules.obligations().expect("the rules can be written");
        let mut possible = rules.possibilities().expect("the rules can be written");
        let examples = rules.examples.iter().map(|(name, schedule)| rules.execution(name, schedule));
        possible.extend(examples.map(|example| example.expect("the schedule can be written")));
        Self { name, rules, obligations, possible }
    }

    /// The first state, the goals and each step.
    pub(crate) fn parts(&self) -> Vec<&str> {
        let mut parts: Vec<&str> = self.obligations.iter().map(|one| one.part.as_str()).collect();
        parts.dedup();
        parts
    }

    /// One step keeps every conjunct.
    pub(crate) fn proves(&self, prover: Prover, part: &str) -> Result<(), String> {
        let obligations: Vec<_> = self.obligations.iter().filter(|one| one.part == part).collect();
        let open = self.unproved(prover, "rules", &obligations)?;
        if open.is_empty() { Ok(()) } else { Err(format!("{prover}: {}", open.join(", "))) }
    }

    /// z3 finds a model: cvc5 looks for none where numbers have no bound.
    pub(crate) fn is_possible(&self, possibility: &Obligation) -> Result<(), String> {
        match self.ask(Prover::Z3, "possible", possibility)? {
            Verdict::Sat => Ok(()),
            verdict => Err(format!("{} is {verdict}: what is proved may be empty", possibility.file_name())),
        }
    }

    /// The obligations that an edit changes. Other tests prove the rest.
    fn changed_by(&self, edit: &Edit) -> Result<Vec<Obligation>, String> {
        let mut edited = self.rules.with(edit)?.obligations()?;
        edited.retain(|one| !self.obligations.contains(one));
        Ok(edited)
    }

    /// Every obligation still holds with a harmless variant.
    pub(crate) fn harmless(&self, prover: Prover, edit: &Edit) -> Result<(), String> {
        let changed = self.changed_by(edit)?;
        let open = self.unproved(prover, &edit.name, &changed.iter().collect::<Vec<_>>())?;
        if open.is_empty() { Ok(()) } else { Err(format!("{prover}: {}", open.join(", "))) }
    }

    /// z3 refutes an obligation of a wrong variant.
    pub(crate) fn refuted(&self, edit: &Edit) -> Result<(), String> {
        let changed = self.changed_by(edit)?;
        let mut unknown = Vec::new();
        let is_named = |one: &&Obligation| {
            edit.loses.as_ref().is_none_or(|(part, about)| one.part == *part && one.about == *about)
        };
        for obligation in changed.iter().filter(is_named) {
            match self.ask(Prover::Z3, &edit.name, obligation)? {
                Verdict::Sat => {
                    report::refuted(self.name, &edit.name, obligation);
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
    pub(crate) fn violated(&self, edit: &Edit, schedule: &Schedule) -> Result<(), String> {
        let wrong = self.rules.with(edit)?.execution("wrong", schedule)?;
        let correct = self.rules.execution("correct", schedule)?;
        match self.ask_all(Prover::Z3, &edit.name, &[&wrong, &correct])?[..] {
            [Verdict::Sat, Verdict::Unsat] => Ok(()),
            ref verdicts => Err(format!("with and without the wrong rule, the schedule is {verdicts:?}")),
        }
    }

    fn unproved(&self, prover: Prover, about: &str, all: &[&Obligation]) -> Result<Vec<String>, String> {
        let mut open = Vec::new();
        for batch in all.chunks(prover.batch()) {
            let verdicts = batch.iter().zip(self.ask_all(prover, about, batch)?);
            let unproved = verdicts.filter(|(_, verdict)| *verdict != Verdict::Unsat);
            open.extend(unproved.map(|(one, verdict)| format!("{} is {verdict}", one.file_name())));
        }
        Ok(open)
    }

    fn ask(&self, prover: Prover, about: &str, obligation: &Obligation) -> Result<Verdict, String> {
        Ok(self.ask_all(prover, about, &[obligation])?[0])
    }

    /// Asks one process. The file is named after the first obligation.
    #[expect(clippy::disallowed_methods, reason = "how long a prover takes is no part of a run that replays")]
    fn ask_all(&self, prover: Prover, about: &str, batch: &[&Obligation]) -> Result<Vec<Verdict>, String> {
        let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("proof").join(self.name).join(about);
        std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
        // Each prover has its own copy: the two are asked at the same time.
        let file = folder.join(format!("{prover}-{}", batch[0].file_name()));
        let texts: Vec<_> = batch.iter().map(|one| one.text.as_str()).collect();
        std::fs::write(&file, texts.join("(reset)\n")).map_err(|error| error.to_string())?;
        let start = Instant::now();
        let verdicts = prover.ask(&file, batch.len(), SECONDS)?;
        report::asked(self.name, prover, about, batch[0], &verdicts, start.elapsed());
        Ok(verdicts)
    }
}
