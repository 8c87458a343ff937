//! Scenarios of writes that state the version that they have read.

use crate::checker::described::adapt;
use crate::checker::entry::{Entry, Model, mutant_assumption};
use crate::checker::finding::expect_violations;
use crate::smaller::read_versions::{self, Mutant, ReadVersionsModel};

const READ_VERSIONS: Model = Model {
    name: "read-versions",
    title: "Stated read versions",
    about: "Two workers without a fencing token write a value that can expire or be removed.",
};

pub(crate) fn entries() -> Vec<Entry> {
    let scenario = |has_drafts, title, mutant, violated: &[&'static str]| {
        let model = ReadVersionsModel { versions: 6, has_drafts, mutant };
        let system = adapt(model, |before, action, after| read_versions::describe(before, *action, after));
        let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
        let drafts = if has_drafts { ", drafts" } else { "" };
        let assumptions_text = format!("2 workers, 6 versions{drafts}{}", mutant_assumption(mutant));
        Entry::new(READ_VERSIONS, title, assumptions_text, system, expect)
    };
    let entry = |title, mutant, violated| scenario(false, title, mutant, violated);
    let with_drafts = |title, mutant, violated| scenario(true, title, mutant, violated);
    vec![
        entry(("read-version-stated", "a write follows an expiry, but no other change"), None, &[])
            .with_states(4_036),
        entry(
            ("read-version-omitted", "a claim's write states no version"),
            Some(Mutant::NoVersion),
            &["no-lost-update"],
        ),
        entry(
            ("read-version-removal", "a removal counts as an expiry"),
            Some(Mutant::RemovalIsExpiry),
            &["no-lost-update"],
        ),
        entry(
            ("read-version-later-expiry", "an expiry hides the write before it"),
            Some(Mutant::AnyExpiry),
            &["no-lost-update"],
        ),
        entry(
            ("read-version-not-advanced", "a worker's own write refuses its next"),
            Some(Mutant::NotAdvanced),
            &["only-changes-refuse"],
        ),
        with_drafts(("read-version-draft", "a write follows the worker's own draft"), None, &[])
            .with_states(9_228),
        with_drafts(
            ("read-version-any-draft", "a draft hides the write before it"),
            Some(Mutant::AnyDraft),
            &["no-lost-update"],
        ),
        with_drafts(
            ("read-version-no-draft", "a worker's own draft refuses its write"),
            Some(Mutant::NoDraft),
            &["only-changes-refuse"],
        ),
    ]
}
