//! Scenarios of an update under lost replies.

use super::describe;
use super::state::{Mutant, UpdateModel};
use crate::checker::described::adapt;
use crate::checker::entry::{Entry, Model, mutant_assumption};
use crate::checker::finding::expect_violations;

const UPDATES: Model = Model {
    name: "updates",
    title: "Updates",
    about: "One update of one or two keys, beside other writers, under lost replies, late writes and an expiring lease.",
};

const OPTIMISTIC: UpdateModel = UpdateModel {
    keys: 1,
    lock_after: None,
    has_callers_lease: false,
    falls_back: false,
    writes: 3,
    faults: 2,
    mutant: None,
};
const LOCKED: UpdateModel = UpdateModel { lock_after: Some(0), ..OPTIMISTIC };
const ADAPTIVE: UpdateModel = UpdateModel { lock_after: Some(1), ..OPTIMISTIC };
const TWO_KEYS: UpdateModel = UpdateModel { keys: 2, faults: 0, ..OPTIMISTIC };
const LEASED: UpdateModel = UpdateModel { has_callers_lease: true, ..TWO_KEYS };
const FALLBACK: UpdateModel = UpdateModel { falls_back: true, writes: 2, ..TWO_KEYS };
const LEASED_FALLBACK: UpdateModel = UpdateModel { has_callers_lease: true, ..FALLBACK };

pub(crate) fn entries() -> Vec<Entry> {
    let safe = |title, model, states| entry(title, model, &[]).with_states(states);
    let wrong = |title, model, mutant, violated| {
        entry(title, UpdateModel { mutant: Some(mutant), ..model }, &[violated])
    };
    vec![
        safe(
            ("update-optimistic", "an update by version is applied at most once, and reports the truth"),
            OPTIMISTIC,
            4_233,
        ),
        safe(("update-locked", "the same under a lock"), LOCKED, 133_879),
        safe(("update-adaptive", "the same when it takes the lock after a conflict"), ADAPTIVE, 120_080),
        wrong(
            ("update-trusts-refusal", "a refused resend counts as proof that the write was not applied"),
            OPTIMISTIC,
            Mutant::TrustRefusal,
            "at-most-once",
        ),
        wrong(
            ("update-drops-write", "a write in flight is forgotten when the lease ends"),
            LOCKED,
            Mutant::DropWrite,
            "true-outcome",
        ),
        wrong(
            ("update-window-too-wide", "the client assumes that the store remembers one more operation"),
            OPTIMISTIC,
            Mutant::WindowTooWide,
            "at-most-once",
        ),
        wrong(
            ("update-ignores-age", "the client assumes that the store remembers operations of any age"),
            OPTIMISTIC,
            Mutant::IgnoreAge,
            "at-most-once",
        ),
        wrong(
            (
                "update-reservation-as-conflict",
                "a reservation counts as proof that a write will not be applied",
            ),
            OPTIMISTIC,
            Mutant::ReservationAsConflict,
            "true-outcome",
        ),
        safe(("two-keys-update", "both keys are written once, or neither"), TWO_KEYS, 19_015),
        safe(("two-keys-lease", "a later holder of either key stops the update"), LEASED, 109_766),
        wrong(
            ("two-keys-separate-writes", "each key has its own write"),
            LEASED,
            Mutant::SeparateWrites,
            "all-or-nothing",
        ),
        wrong(
            ("two-keys-unchecked-read", "a key that was only read is not checked"),
            TWO_KEYS,
            Mutant::UncheckedRead,
            "no-mixed-view",
        ),
        wrong(
            ("two-keys-trusts-failure", "the function's failure counts although a key has changed"),
            TWO_KEYS,
            Mutant::TrustFailure,
            "no-mixed-view",
        ),
        wrong(
            ("two-keys-refusing-key-only", "one key's version resolves a write in doubt"),
            TWO_KEYS,
            Mutant::RefusingKeyOnly,
            "at-most-once",
        ),
        wrong(
            ("two-keys-one-fence", "only the first key checks the token"),
            LEASED,
            Mutant::OneFence,
            "late-holder-refused",
        ),
        safe(("two-keys-fallback", "the locks of a fallback change no outcome"), FALLBACK, 420_744),
        safe(("two-keys-leased-fallback", "the caller's lease fences a fallback"), LEASED_FALLBACK, 180_238),
        wrong(
            ("two-keys-replaced-lease", "the lease of a fallback replaces the caller's"),
            LEASED_FALLBACK,
            Mutant::ReplacesLease,
            "late-holder-refused",
        ),
    ]
}

fn entry(title: (&'static str, &'static str), model: UpdateModel, violated: &[&'static str]) -> Entry {
    let system = adapt(model, if model.keys == 1 { describe::step::<1> } else { describe::step::<2> });
    let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
    let attempts = if model.falls_back { "3 attempts, a fallback after any conflict" } else { "2 attempts" };
    let lease = if model.has_callers_lease { ", a lease" } else { "" };
    let UpdateModel { writes, faults, .. } = model;
    let mutant = mutant_assumption(model.mutant);
    let assumptions_text = format!(
        "{attempts}{lease}, 1 resend, 2 remembered operations; {writes} writes by others, {faults} failed requests{mutant}"
    );
    Entry::new(UPDATES, title, assumptions_text, system, expect)
}
