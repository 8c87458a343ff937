//! Scenarios of writes that state the version that they have read.

use crate::checker::described::adapt;
use crate::checker::entry::{Entry, Model, mutant_assumption};
use crate::checker::finding::expect_violations;
use crate::smaller::read_versions::{self, Mutant, ReadVersionsModel, Variant};

const READ_VERSIONS: Model = Model {
    name: "read-versions",
    title: "Stated read versions",
    about: "Two workers that do not exclude each other write a value that can expire or be removed.",
};

pub(crate) fn entries() -> Vec<Entry> {
    let scenario = |variant, title, mutant, violated: &[&'static str]| {
        let model = ReadVersionsModel { versions: 6, variant, mutant };
        let system = adapt(model, |before, action, after| read_versions::describe(before, *action, after));
        let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
        let more = match variant {
            Variant::Nothing => "",
            Variant::OwnChanges => ", own changes",
            Variant::Glances => ", reads of lower ranks",
            Variant::Hits => ", searches, versions in a server's records",
            Variant::Lock => ", 4 blocks of a lock",
        };
        let assumptions_text = format!("2 workers, 6 versions{more}{}", mutant_assumption(mutant));
        Entry::new(READ_VERSIONS, title, assumptions_text, system, expect)
    };
    let entry = |title, mutant, violated| scenario(Variant::Nothing, title, mutant, violated);
    vec![
        entry(("read-version-stated", "a write follows an expiry, but no other change"), None, &[])
            .with_states(5_796),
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
        scenario(
            Variant::OwnChanges,
            ("read-version-own-change", "a write follows the worker's own change"),
            None,
            &[],
        )
        .with_states(15_648),
        scenario(
            Variant::OwnChanges,
            ("read-version-any-own-change", "an own change hides the write before it"),
            Some(Mutant::AnyOwnChange),
            &["no-lost-update"],
        ),
        scenario(
            Variant::OwnChanges,
            ("read-version-no-own-change", "a worker's own change refuses its write"),
            Some(Mutant::NoOwnChange),
            &["only-changes-refuse"],
        ),
        scenario(
            Variant::Glances,
            ("read-version-ranks", "a read of a lower rank hides no write"),
            None,
            &[],
        )
        .with_states(16_310),
        scenario(
            Variant::Glances,
            ("read-version-no-ranks", "a helper's read hides the write before it"),
            Some(Mutant::NoRanks),
            &["no-lost-update"],
        ),
        scenario(
            Variant::Glances,
            ("read-version-refusal-keeps-rank", "a worker reads again, and is still refused"),
            Some(Mutant::RefusalKeepsRank),
            &["only-changes-refuse"],
        ),
        scenario(
            Variant::Hits,
            ("read-version-hits", "a hit replaces a hit or a refused read, and no other read"),
            None,
            &[],
        )
        .with_states(25_069),
        scenario(
            Variant::Hits,
            ("read-version-record-never-yields", "a worker searches again, and is still refused"),
            Some(Mutant::RecordNeverYields),
            &["only-changes-refuse"],
        ),
        scenario(
            Variant::Hits,
            ("read-version-record-always-yields", "a hit hides the write after a read"),
            Some(Mutant::RecordAlwaysYields),
            &["no-lost-update"],
        ),
        scenario(
            Variant::Lock,
            ("read-version-lock", "plain reads and writes in the blocks of a lost lock"),
            None,
            &[],
        )
        .with_states(97_377),
        scenario(
            Variant::Lock,
            ("read-version-lock-no-version", "a write carries its token, but states no version"),
            Some(Mutant::NoVersion),
            &["no-lost-update"],
        ),
        scenario(
            Variant::Lock,
            ("read-version-lock-no-token", "a write without a read follows that of a later holder"),
            Some(Mutant::NoToken),
            &["no-late-write"],
        ),
    ]
}
