//! Scenarios of an update under lost replies.

use redfence_proto::memory::update::Bounds;

use crate::checker::described::adapt;
use crate::checker::entry::{Entry, Model, mutant_assumption};
use crate::checker::finding::expect_violations;
use crate::smaller::updates::{self, UpdateModel};

const UPDATES: Model = Model {
    name: "updates",
    title: "Updates",
    about: "One update of shared memory, under lost replies, late writes and an expiring lease.",
};

/// Scenarios of one update. Each mutant runs with one strategy.
pub(crate) fn entries() -> Vec<Entry> {
    use updates::Mutant;
    const WINDOW: u64 = 2;
    let entry = |title, lock_after: Option<u32>, mutant: Option<Mutant>, violated: &[&'static str]| {
        let bounds = Bounds { attempts: 2, resends: 1, lock_after, window: WINDOW };
        let model = UpdateModel { bounds, writes: 3, faults: 2, mutant };
        let system = adapt(model, |before, action, after| updates::describe(before, *action, after, WINDOW));
        let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
        let assumptions_text =
            "2 attempts, 1 resend, 2 remembered operations; 3 writes by others, 2 failed requests";
        Entry::new(UPDATES, title, format!("{assumptions_text}{}", mutant_assumption(mutant)), system, expect)
    };
    vec![
        entry(
            ("update-optimistic", "an update by version is applied at most once, and reports the truth"),
            None,
            None,
            &[],
        )
        .with_states(2_041),
        entry(("update-locked", "the same under a lock"), Some(0), None, &[]).with_states(118_160),
        entry(("update-adaptive", "the same when it takes the lock after a conflict"), Some(1), None, &[])
            .with_states(91_713),
        entry(
            ("update-trusts-refusal", "a refused resend counts as proof that the write was not applied"),
            None,
            Some(Mutant::TrustRefusal),
            &["at-most-once"],
        ),
        entry(
            ("update-drops-write", "a write in flight is forgotten when the lease ends"),
            Some(0),
            Some(Mutant::DropWrite),
            &["true-outcome"],
        ),
        entry(
            ("update-window-too-wide", "the client assumes that the store remembers one more operation"),
            None,
            Some(Mutant::WindowTooWide),
            &["at-most-once"],
        ),
        entry(
            ("update-ignores-age", "the client assumes that the store remembers operations of any age"),
            None,
            Some(Mutant::IgnoreAge),
            &["at-most-once"],
        ),
        entry(
            (
                "update-reservation-as-conflict",
                "a reservation counts as proof that a write will not be applied",
            ),
            None,
            Some(Mutant::ReservationAsConflict),
            &["true-outcome"],
        ),
    ]
}
