//! Scenarios of updates that fall back on the locks of their keys.

use super::describe;
use super::steps::{FallbackModel, Mutant};
use super::workloads::Workload::{
    self, Cycle, Leader, OtherLock, Overtaken, OwnLock, Pair, Priorities, Quick,
};
use crate::checker::described::adapt;
use crate::checker::entry::{Entry, Model, mutant_assumption};
use crate::checker::finding::expect_violations;

const FALLBACK: Model = Model {
    name: "fallback",
    title: "The fallback on locks",
    about: "An update of two keys starves beside writers that never stop, and queues for the locks of its keys.",
};

pub(crate) fn entries() -> Vec<Entry> {
    let shipped = |name, shows, workload| entry((name, shows), workload, None, &[]);
    let wrong = |title, workload, mutant, violated| entry(title, workload, Some(mutant), &[violated]);
    vec![
        shipped("fallback-quick", "a quick update ends beside slow locked updates", Quick)
            .with_states(142_297),
        shipped("fallback-leader", "a leader's slow update ends within five runs", Leader).with_states(8_220),
        shipped("fallback-priorities", "quick updates and slow plain ones all end", Priorities)
            .with_states(35_673),
        shipped("fallback-other-lock", "quick updates and a leader that never falls back all end", OtherLock)
            .with_states(10_717),
        shipped("fallback-pair", "two starved updates both obtain their locks", Pair).with_states(189_970),
        shipped("fallback-own-lock", "an update skips the lock that its caller holds", OwnLock)
            .with_states(356),
        shipped("fallback-cycle", "a cycle with the caller's lock ends after 30 s", Cycle).with_states(672),
        shipped("fallback-overtaken", "an update that never ends does not keep the locks", Overtaken)
            .with_states(116),
        wrong(
            ("fallback-never", "a quick update only polls for its keys"),
            Quick,
            Mutant::Never,
            "update-ends",
        ),
        wrong(
            ("fallback-leader-never", "a leased update only runs again"),
            Leader,
            Mutant::Never,
            "five-runs",
        ),
        wrong(
            ("fallback-ignores-priority", "quick updates lock at once beside a slow update's priority"),
            Priorities,
            Mutant::IgnoresPriority,
            "five-runs",
        ),
        wrong(
            ("fallback-forgets-priority", "each fallback of a call waits for new priorities"),
            Priorities,
            Mutant::ForgetsPriority,
            "update-ends",
        ),
        wrong(
            ("fallback-ignores-reservation", "quick updates lock at once beside a leader's reservation"),
            OtherLock,
            Mutant::IgnoresReservation,
            "five-runs",
        ),
        wrong(
            ("fallback-no-lease", "an update has the locks, but writes without a lease"),
            Priorities,
            Mutant::NoLease,
            "update-ends",
        ),
        wrong(
            ("fallback-unsorted", "the locks are taken in the caller's order"),
            Pair,
            Mutant::Unsorted,
            "locks-obtained",
        ),
        wrong(
            ("fallback-asks-for-own-lock", "an update waits for the lock that its caller holds"),
            OwnLock,
            Mutant::AsksForOwnLock,
            "locks-obtained",
        ),
        wrong(
            ("fallback-waits-for-ever", "the wait for the locks has no limit"),
            Cycle,
            Mutant::WaitsForEver,
            "lock-wait-ends",
        ),
        wrong(
            ("fallback-keeps-some", "after a miss, an update keeps its other locks"),
            Cycle,
            Mutant::KeepsSome,
            "all-locks-or-none",
        ),
        wrong(
            ("fallback-no-limit", "a hung function keeps the locks"),
            Leader,
            Mutant::NoLimit,
            "locks-freed-at-limit",
        ),
    ]
}

fn entry(
    title: (&'static str, &'static str),
    workload: Workload,
    mutant: Option<Mutant>,
    violated: &[&'static str],
) -> Entry {
    let system = adapt(FallbackModel::new(workload, mutant), |_, action, after| describe(*action, after));
    let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
    let assumptions_text = format!("{}{}", workload.description(), mutant_assumption(mutant));
    Entry::new(FALLBACK, title, assumptions_text, system, expect)
}
