//! Scenarios of an update of two keys.

use crate::checker::described::adapt;
use crate::checker::entry::{Entry, Model, mutant_assumption};
use crate::checker::finding::expect_violations;
use crate::smaller::two_keys::{self, Mutant, TwoKeysModel};

const TWO_KEYS: Model = Model {
    name: "two-keys",
    title: "An update of two keys",
    about: "One update reads two keys and commits them together, beside other writers and under lost replies.",
};

pub(crate) fn entries() -> Vec<Entry> {
    let entry = |title, has_lease, mutant, violated: &[&'static str]| {
        entry_of(title, TwoKeysModel { writes: 3, has_lease, falls_back: false, mutant }, violated)
    };
    let falling_back = |title, has_lease, mutant, violated: &[&'static str]| {
        entry_of(title, TwoKeysModel { writes: 2, has_lease, falls_back: true, mutant }, violated)
    };
    vec![
        entry(("two-keys-update", "both keys are written once, or neither"), false, None, &[])
            .with_states(19_015),
        entry(("two-keys-lease", "a later holder of either key stops the update"), true, None, &[])
            .with_states(108_926),
        entry(
            ("two-keys-separate-writes", "each key has its own write"),
            true,
            Some(Mutant::SeparateWrites),
            &["all-or-nothing"],
        ),
        entry(
            ("two-keys-unchecked-read", "a key that was only read is not checked"),
            false,
            Some(Mutant::UncheckedRead),
            &["no-mixed-view"],
        ),
        entry(
            ("two-keys-trusts-failure", "the function's failure counts although a key has changed"),
            false,
            Some(Mutant::TrustFailure),
            &["no-mixed-view"],
        ),
        entry(
            ("two-keys-refusing-key-only", "one key's version resolves a write in doubt"),
            false,
            Some(Mutant::RefusingKeyOnly),
            &["at-most-once"],
        ),
        entry(
            ("two-keys-one-fence", "only the first key checks the token"),
            true,
            Some(Mutant::OneFence),
            &["late-holder-refused"],
        ),
        falling_back(("two-keys-fallback", "the locks of a fallback change no outcome"), false, None, &[])
            .with_states(185_640),
        falling_back(("two-keys-leased-fallback", "the caller's lease fences a fallback"), true, None, &[])
            .with_states(132_916),
        falling_back(
            ("two-keys-replaced-lease", "the lease of a fallback replaces the caller's"),
            true,
            Some(Mutant::ReplacesLease),
            &["late-holder-refused"],
        ),
    ]
}

fn entry_of(title: (&'static str, &'static str), model: TwoKeysModel, violated: &[&'static str]) -> Entry {
    let system = adapt(model, |before, action, after| two_keys::describe(before, *action, after));
    let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
    let attempts = if model.falls_back { "3 attempts, a fallback after any conflict" } else { "2 attempts" };
    let lease = if model.has_lease { ", a lease" } else { "" };
    let mutant = mutant_assumption(model.mutant);
    let assumptions_text = format!("{} other writes, {attempts}{lease}{mutant}", model.writes);
    Entry::new(TWO_KEYS, title, assumptions_text, system, expect)
}
