//! Scenarios of the guarded write of an unread key.

use crate::checker::described::adapt;
use crate::checker::entry::{Entry, Model, mutant_assumption};
use crate::checker::finding::expect_violations;
use crate::smaller::unread_writes::{self, Mutant, UnreadWritesModel};

const UNREAD_WRITES: Model = Model {
    name: "unread-writes",
    title: "Guarded writes",
    about: "A write of an unread key replaces only a version that existed while its locks were held.",
};

pub(crate) fn entries() -> Vec<Entry> {
    let scenario = |has_client_lock, title, mutant, violated: &[&'static str]| {
        let model = UnreadWritesModel { rival_writes: 3, sends: 4, has_client_lock, mutant };
        let system = adapt(model, |before, action, after| unread_writes::describe(before, *action, after));
        let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
        let more = if has_client_lock { ", a second lock that the client checks" } else { "" };
        let assumptions_text = format!("3 writes of rivals, 4 sends{more}{}", mutant_assumption(mutant));
        Entry::new(UNREAD_WRITES, title, assumptions_text, system, expect)
    };
    let caught = |title, mutant, violated| scenario(false, title, Some(mutant), &[violated]);
    vec![
        scenario(false, ("guard-server", "a guarded write never replaces a later holder's"), None, &[])
            .with_states(2_372),
        caught(
            ("guard-no-version", "a write is delayed after its check"),
            Mutant::NoVersion,
            "replaces-held-version",
        ),
        caught(
            ("guard-check-first", "the version is read after the check"),
            Mutant::CheckFirst,
            "replaces-held-version",
        ),
        caught(
            ("guard-no-second-check", "a write is repeated without another check"),
            Mutant::NoSecondCheck,
            "replaces-held-version",
        ),
        caught(
            ("guard-no-repetition", "a rival's write refuses a holder"),
            Mutant::NoRepetition,
            "only-loss-refuses",
        ),
        caught(
            ("guard-no-cancellation", "one copy is refused, and another is applied"),
            Mutant::NoCancellation,
            "refusal-is-final",
        ),
        scenario(true, ("guard-client", "the client checks a lock that the server cannot"), None, &[])
            .with_states(9_415),
        scenario(
            true,
            ("guard-client-any-version", "the server replaces a version that the client has not checked"),
            Some(Mutant::IgnoresCheckedVersion),
            &["replaces-held-version"],
        ),
    ]
}
