//! Scenarios of a shared server's deferred syncs.

use redfence_proto::node::durability::Placement;

use super::{Mutant, PowerCutModel, describe};
use crate::checker::described::adapt;
use crate::checker::entry::{Entry, Model, mutant_assumption};
use crate::checker::finding::expect_violations;

const POWER_CUT: Model = Model {
    name: "power-cut",
    title: "Power cuts",
    about: "A shared server syncs only some changes, and is killed or loses power.",
};

const OWN: Placement = Placement { has_local_clients: true, has_own_store: true };

/// Three restarts let a server that syncs everything come between two shared ones, before a power cut.
const LOG: PowerCutModel =
    PowerCutModel { placement: OWN, grants: 3, restarts: 3, uses_store: false, mutant: None };
const STORE: PowerCutModel = PowerCutModel { restarts: 1, uses_store: true, ..LOG };
const OTHER_STORE: PowerCutModel =
    PowerCutModel { placement: Placement { has_own_store: false, ..OWN }, ..STORE };
const REMOTE: PowerCutModel =
    PowerCutModel { placement: Placement { has_local_clients: false, ..OWN }, ..STORE };

fn entry(title: (&'static str, &'static str), model: PowerCutModel, violated: &[&'static str]) -> Entry {
    let system = adapt(model, |before, action, after| describe(before, *action, after));
    let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
    let PowerCutModel { grants, restarts, mutant, .. } = model;
    let writers = if model.uses_store {
        "; each holder updates one key, as does a client without the lock"
    } else {
        ""
    };
    let assumptions = format!("grants: {grants}; restarts: {restarts}{writers}{}", mutant_assumption(mutant));
    Entry::new(POWER_CUT, title, assumptions, system, expect)
}

pub(crate) fn entries() -> Vec<Entry> {
    let wrong = |title, model, mutant, violated| {
        entry(title, PowerCutModel { mutant: Some(mutant), ..model }, &[violated])
    };
    vec![
        entry(("power-cut", "the log opens and no token repeats, whichever server opens it"), LOG, &[])
            .with_states(21_014),
        entry(("power-resumed", "a holder that resumes its lease loses no update"), STORE, &[])
            .with_states(169_870),
        entry(("power-other-store", "with another store, everything is synced"), OTHER_STORE, &[])
            .with_states(53_673),
        entry(("power-remote", "with clients on other machines, everything is synced"), REMOTE, &[])
            .with_states(53_673),
        wrong(
            ("power-remote-unsynced", "a holder on another machine outlives its grant"),
            REMOTE,
            Mutant::AnyPlacement,
            "mutual-exclusion",
        ),
        wrong(
            ("power-unsynced-read", "the token that a read records is not synced"),
            STORE,
            Mutant::UnsyncedRead,
            "no-lost-update",
        ),
        wrong(
            ("power-skips-at-start", "only a shared server skips to the bound"),
            LOG,
            Mutant::SkipsAtStart,
            "token-order",
        ),
        wrong(
            ("power-old-counter", "an old counter overrides the floor"),
            LOG,
            Mutant::KeepsOldCounter,
            "token-order",
        ),
        wrong(("power-unsynced-bound", "the bound is not synced"), LOG, Mutant::UnsyncedBound, "token-order"),
        wrong(("power-any-pages", "the unsynced bytes span pages"), LOG, Mutant::AnyPages, "log-opens"),
        wrong(
            ("power-whole-records", "a record is written to two pages at once"),
            LOG,
            Mutant::WholeRecords,
            "log-opens",
        ),
        wrong(
            ("power-unsynced-grant", "a long grant is not synced"),
            LOG,
            Mutant::UnsyncedLongGrant,
            "durable-leases",
        ),
        wrong(
            ("power-unsynced-extension", "an extension is not synced"),
            LOG,
            Mutant::UnsyncedExtension,
            "durable-leases",
        ),
        wrong(
            ("power-unsynced-hold", "a client's minimum hold is not synced"),
            LOG,
            Mutant::UnsyncedDelivery,
            "durable-leases",
        ),
        wrong(
            ("power-unsynced-command", "a command's minimum hold is not synced"),
            LOG,
            Mutant::AnyRequester,
            "durable-leases",
        ),
        wrong(
            ("power-unsynced-release", "no release is synced"),
            LOG,
            Mutant::UnsyncedRelease,
            "durable-endings",
        ),
        wrong(
            ("power-unsynced-break", "a break is not synced"),
            LOG,
            Mutant::UnsyncedBreak,
            "durable-endings",
        ),
        wrong(
            ("power-failed-write", "a failed write drops the unsynced records"),
            LOG,
            Mutant::DropsUnsynced,
            "mutual-exclusion",
        ),
    ]
}
