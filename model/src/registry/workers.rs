//! Scenarios of a task's claims, and of the embeddings that servers compute.

use std::num::NonZeroU32;

use super::entry::{Entry, Model, mutant_assumption};
use super::finding::expect_violations;
use super::search::adapt;
use crate::embeddings::{self, EmbeddingsModel};
use crate::tasks::{self, Mutant, TaskModel};

const TASKS: Model = Model {
    name: "tasks",
    title: "Claims of a task",
    about: "Workers claim one task, which expires, fails, is interrupted and is cancelled.",
};

const EMBEDDINGS: Model = Model {
    name: "embeddings",
    title: "Computed embeddings",
    about: "Two servers repair the embeddings of a value that is written and forgotten.",
};

pub(super) fn tasks() -> Vec<Entry> {
    let entry = |title, mutant, violated: &[&'static str]| {
        let model = TaskModel { workers: 4, max_attempts: NonZeroU32::new(2).expect("not zero"), mutant };
        let system = adapt(model, |before, action, after| tasks::describe(before, *action, after));
        let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
        let assumptions_text =
            format!("4 claims, 2 attempts, 1 cancellation, 1 retry{}", mutant_assumption(mutant));
        Entry::new(TASKS, title, assumptions_text, system, expect)
    };
    vec![
        entry(
            ("task-claims", "only the current claim counts, and its reservation is not charged"),
            None,
            &[],
        )
        .with_states(61_467),
        entry(
            ("task-interruption-counts", "an interrupted claim uses an attempt"),
            Some(Mutant::InterruptionCounts),
            &["exact-attempts"],
        ),
        entry(
            ("task-interruption-reuses-number", "an interrupted claim gives its number back"),
            Some(Mutant::InterruptionReusesNumber),
            &["stale-claim-refused", "ended-claim-charged"],
        ),
        entry(
            ("task-cancellation-keeps-floor", "the claims of a cancelled name count from 1 again"),
            Some(Mutant::CancellationKeepsFloor),
            &["stale-claim-refused"],
        ),
        entry(
            ("task-charges-by-age", "a reservation is charged as soon as its claim has expired"),
            Some(Mutant::ChargesByAge),
            &["no-early-charge"],
        ),
    ]
}

pub(super) fn embeddings() -> Vec<Entry> {
    let entry = |title, mutant, violated: &[&'static str]| {
        let model = EmbeddingsModel { writes: 4, mutant };
        let system = adapt(model, |before, action, after| embeddings::describe(before, *action, after));
        let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
        Entry::new(EMBEDDINGS, title, format!("4 writes{}", mutant_assumption(mutant)), system, expect)
    };
    vec![
        entry(
            ("embeddings-repair", "a late repair never replaces the embeddings of another value"),
            None,
            &[],
        )
        .with_states(959),
        entry(
            ("embeddings-version-only", "a repair compares only the version"),
            Some(embeddings::Mutant::VersionOnly),
            &["own-embeddings"],
        ),
    ]
}
