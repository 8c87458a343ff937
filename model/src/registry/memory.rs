//! Scenarios of shared memory: late writers, a separate largest token for each lock (R9), and updates.

use redfence_proto::memory::update::Bounds;

use super::entry::{Entry, Model, mutant_assumption};
use super::finding::{Finding, expect_violations};
use super::search::{DescribedSystem, adapt};
use crate::check::{NamedProperty, Specification};
use crate::two_locks::{self, TwoLocksModel};
use crate::update_queue::{self, UpdateQueueModel};
use crate::updates::{self, UpdateModel};
use crate::world::{Kind, client};
use crate::writers::{self, Settings, Shown, Writers};

const WRITERS: Model = Model {
    name: "writers",
    title: "Late writers",
    about: "Three writers that nothing keeps apart update one fenced value.",
};

const TWO_LOCKS: Model = Model {
    name: "two-locks",
    title: "Two locks",
    about: "Holders of two different locks write the same key.",
};

const UPDATES: Model = Model {
    name: "updates",
    title: "Updates",
    about: "One update of shared memory, under lost replies, late writes and an expiring lease.",
};

const UPDATE_QUEUE: Model = Model {
    name: "update-queue",
    title: "Queued updates",
    about: "Three tasks of one process take turns to update a key, and pass on the value and the lease.",
};

const NO_LOST_UPDATE: &str = "no-lost-update";

impl Specification for Writers {
    type Property = NamedProperty<Self, writers::State>;

    fn name((name, ..): Self::Property) -> &'static str {
        name
    }

    fn kind((_, kind, _): Self::Property) -> Kind {
        kind
    }

    fn satisfies(&self, (.., condition): Self::Property, state: &writers::State) -> bool {
        condition(self, state)
    }
}

pub(super) fn writers() -> Vec<Entry> {
    const FENCED: Shown = Shown { reads: true, writes: true, version: false };
    const ON_WRITES: Shown = Shown { reads: false, ..FENCED };
    const FENCED_AND_VERSIONED: Shown = Shown { version: true, ..FENCED };
    const OPTIMISTIC: Shown = Shown { reads: false, writes: false, version: true };
    const BASIC: Settings =
        Settings { shown: &[FENCED; 3], tokens: &[1, 2, 3], updates: 2, lost: 2, given_up: 0, forgets: 0 };
    let safe = |title, settings, states| writers_entry(title, settings, None).with_states(states);
    let loses = |title, settings, steps| writers_entry(title, settings, Some(steps));
    vec![
        safe(("writers-tokens", "unique tokens on reads and writes lose no update"), BASIC, 1_223),
        safe(
            ("writers-versions", "expected versions alone lose no update"),
            Settings { shown: &[OPTIMISTIC; 3], given_up: 1, ..BASIC },
            94_532,
        ),
        safe(
            ("writers-mixed", "writers with and without a token lose no update if all send versions"),
            Settings {
                shown: &[FENCED_AND_VERSIONED, OPTIMISTIC, FENCED_AND_VERSIONED],
                given_up: 1,
                ..BASIC
            },
            35_538,
        ),
        loses(
            ("writers-tokens-on-writes", "reads carry no token"),
            Settings { shown: &[ON_WRITES; 3], ..BASIC },
            4,
        )
        .excluded_by("protected-writes"),
        loses(
            ("writers-repeated-token", "a token is issued twice"),
            Settings { tokens: &[1, 1, 2], ..BASIC },
            4,
        )
        .excluded_by("ordered-tokens"),
        safe(
            ("writers-without-token", "holders that send no version lose no update of B, which has no token"),
            Settings { shown: &[FENCED, OPTIMISTIC, FENCED], ..BASIC },
            4_964,
        ),
        loses(
            ("writers-abandoned-write", "a holder without versions does not wait for its write"),
            Settings { given_up: 1, ..BASIC },
            5,
        )
        .excluded_by("sequential-holders"),
        loses(("writers-eviction", "the store evicts the value"), Settings { forgets: 1, ..BASIC }, 5)
            .excluded_by("durable-store"),
    ]
}

fn writers_entry(
    title: (&'static str, &'static str),
    settings: Settings,
    steps_to_loss: Option<usize>,
) -> Entry {
    let all: [NamedProperty<Writers, writers::State>; 4] = [
        (NO_LOST_UPDATE, Kind::Always, |_, state| !state.update_lost),
        ("at-most-once", Kind::Always, |_, state| !state.done_twice),
        ("all-applied", Kind::Sometimes, |model, state| {
            state.updates() == model.0.tokens.len() * usize::from(model.0.updates)
        }),
        ("fence-refuses", Kind::Sometimes, |_, state| state.fences()),
    ];
    let has_fence = settings.shown.iter().any(|shown| shown.reads);
    let properties = all.into_iter().filter(|(name, ..)| has_fence || *name != "fence-refuses").collect();
    let system = DescribedSystem::new(Writers(settings), properties, |before, action, after| {
        writers::describe(before, *action, after)
    });
    let expect = if steps_to_loss.is_some() {
        vec![Finding::violated(NO_LOST_UPDATE, steps_to_loss)]
    } else {
        system.expect_satisfied()
    };
    let Settings { tokens, updates, lost, given_up, .. } = settings;
    let assumptions_text = format!(
        "tokens {tokens:?}, {updates} updates each; lost replies: {lost}, abandoned writes: {given_up}"
    );
    Entry::new(WRITERS, title, assumptions_text, system, expect)
}

pub(super) fn two_locks() -> Vec<Entry> {
    use two_locks::Mutant;
    // The locks have token 2 in common.
    const NAMED_LOCKS: TwoLocksModel =
        TwoLocksModel { holders: &[("a", 1), ("a", 2), ("b", 2), ("b", 4)], writes: 4, mutant: None };
    const WITH_UNNAMED_LOCK: TwoLocksModel = TwoLocksModel {
        holders: &[("a", 1), ("b", 1), ("", 2), ("a", 3), ("b", 4)],
        writes: 5,
        mutant: None,
    };
    let with_mutant = |title, mutant, violated: &[&'static str]| {
        two_locks_entry(title, TwoLocksModel { mutant: Some(mutant), ..NAMED_LOCKS }, violated)
    };
    vec![
        two_locks_entry(("two-locks", "with one mark per lock, no update is lost"), NAMED_LOCKS, &[])
            .with_states(9_733),
        two_locks_entry(
            ("two-locks-unnamed", "a token without a lock name is ordered with both locks"),
            WITH_UNNAMED_LOCK,
            &[],
        )
        .with_states(74_571),
        Entry {
            // Neither holder is late, so the other properties do not apply.
            expect: vec![Finding::expect_satisfied(NO_LOST_UPDATE, Kind::Always)],
            ..two_locks_entry(
                ("two-locks-unnamed-equal", "a token without a lock name may equal that of another holder"),
                TwoLocksModel { holders: &[("a", 1), ("", 1)], ..NAMED_LOCKS },
                &[],
            )
            .with_states(249)
        },
        two_locks_entry(
            ("two-locks-unnamed-apart", "tokens without a lock name count as those of a third lock"),
            TwoLocksModel { mutant: Some(Mutant::UnnamedIsALock), ..WITH_UNNAMED_LOCK },
            &["late-holder-refused"],
        ),
        with_mutant(
            ("two-locks-no-stale-flag", "a write leaves the other lock's mark current"),
            Mutant::NoStaleFlag,
            &[NO_LOST_UPDATE],
        ),
        with_mutant(
            ("two-locks-check-is-read", "a check makes a stale mark current"),
            Mutant::CheckIsRead,
            &[NO_LOST_UPDATE],
        ),
        with_mutant(
            ("two-locks-renewal-is-read", "a renewal makes a stale mark current"),
            Mutant::RenewalIsRead,
            &[NO_LOST_UPDATE],
        ),
        with_mutant(
            ("two-locks-refusal-keeps-mark", "refusing a stale write does not raise the mark"),
            Mutant::RefusalKeepsMark,
            &["refusal-is-final"],
        ),
        with_mutant(
            ("two-locks-read-keeps-stale", "a mark stays stale after a read"),
            Mutant::ReadKeepsStale,
            &["no-needless-refusal"],
        ),
        with_mutant(
            ("two-locks-read-leaves-no-mark", "a read changes no mark"),
            Mutant::ReadLeavesNoMark,
            &[NO_LOST_UPDATE],
        ),
        with_mutant(
            ("two-locks-one-mark", "all locks share one mark"),
            Mutant::OneMark,
            &[NO_LOST_UPDATE, "no-needless-refusal"],
        ),
    ]
}

fn two_locks_entry(
    title: (&'static str, &'static str),
    model: TwoLocksModel,
    violated: &[&'static str],
) -> Entry {
    let system = adapt(model, |before, action, after| two_locks::describe(before, *action, after));
    let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
    let holder = |(who, &(lock, token)): (usize, &(&str, u64))| match lock {
        "" => format!("{}: unnamed token {token}", client(who)),
        lock => format!("{}: token {token} of lock {lock}", client(who)),
    };
    let holders: Vec<String> = model.holders.iter().enumerate().map(holder).collect();
    let assumptions_text =
        format!("{}; {} writes{}", holders.join(", "), model.writes, mutant_assumption(model.mutant));
    Entry::new(TWO_LOCKS, title, assumptions_text, system, expect)
}

/// Scenarios of one update. Each mutant runs with one strategy; `tests/model/updates.rs` covers the other
/// strategies.
pub(super) fn updates() -> Vec<Entry> {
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

pub(super) fn update_queue() -> Vec<Entry> {
    use update_queue::Mutant;
    const OPTIMISTIC: UpdateQueueModel =
        UpdateQueueModel { lock_after: [None; 3], updates: 3, faults: 2, mutant: None };
    const LOCKED: UpdateQueueModel = UpdateQueueModel { lock_after: [Some(0); 3], ..OPTIMISTIC };
    const ADAPTIVE: UpdateQueueModel = UpdateQueueModel { lock_after: [Some(1); 3], ..OPTIMISTIC };
    let entry = |title, model: UpdateQueueModel, violated: &[&'static str]| {
        let system = adapt(model, |before, action, after| update_queue::describe(before, *action, after));
        let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
        let UpdateQueueModel { updates, faults, mutant, .. } = model;
        let assumptions_text = format!(
            "2 attempts, 1 resend, {updates} updates per lease; {faults} faults{}",
            mutant_assumption(mutant)
        );
        Entry::new(UPDATE_QUEUE, title, assumptions_text, system, expect)
    };
    vec![
        entry(("queued-optimistic", "an inherited value is as good as a read"), OPTIMISTIC, &[])
            .with_states(240_967),
        entry(("queued-locked", "an inherited lease is released in every case"), LOCKED, &[])
            .with_states(265_008),
        entry(
            ("queued-bounded", "a lease serves a limited number of updates"),
            UpdateQueueModel { updates: 2, ..LOCKED },
            &[],
        )
        .with_states(261_609),
        entry(
            ("queued-mixed", "an adaptive, a locked and an optimistic update share a queue"),
            UpdateQueueModel { lock_after: [Some(1), Some(0), None], ..LOCKED },
            &[],
        )
        .with_states(311_644),
        entry(
            ("queued-adaptive", "only a slow function makes other updates begin with the lock"),
            ADAPTIVE,
            &[],
        )
        .with_states(409_132),
        entry(
            ("queued-leaves-unlocked", "a task leaves a stalled queue without the lock"),
            UpdateQueueModel { mutant: Some(Mutant::LeavesUnlocked), ..ADAPTIVE },
            &["locked-function"],
        ),
        entry(
            ("queued-locks-after-quick", "a quick function makes later updates begin with the lock"),
            UpdateQueueModel { mutant: Some(Mutant::LocksAfterQuick), ..ADAPTIVE },
            &["quick-function-unlocked"],
        ),
        entry(
            ("queued-inherits-late", "a task inherits a value that was requested before its call"),
            UpdateQueueModel { mutant: Some(Mutant::InheritsLate), ..OPTIMISTIC },
            &["no-stale-read"],
        ),
        entry(
            ("queued-passes-input", "a task passes on the value that it has replaced"),
            UpdateQueueModel { mutant: Some(Mutant::PassesInput), ..OPTIMISTIC },
            &[NO_LOST_UPDATE],
        ),
        entry(
            ("queued-leaks-lease", "a lease stays held when the last waiter is cancelled"),
            UpdateQueueModel { mutant: Some(Mutant::LeaksLease), ..LOCKED },
            &["lock-released"],
        ),
    ]
}
