//! Mutants of the protocol: each must be caught, with its shortest trace.

use redfence_proto::redlock::Mode;

use super::builders::{
    FENCED, PAUSE_FROM_UNEQUAL_COUNTERS, TOKENS_ONLY, drift, faults, holds, long, reached, reached_in,
    scenario, unreached, violated, violated_eventually, with_counters, with_mutant,
};
use super::leases::{A, begin};
use crate::world::Property::{
    AllWin, KeyLeftBehind, MutualExclusion, NoExpiredGrant, NoRevival, NoWakeUpLoop, NobodyWins, Orphan,
    ReleaseSafety, Restored, TokenOrder, Win,
};
use crate::world::scenario::Scenario;
use crate::world::{
    Action, Faults, Hint, Move, Owners, Reduction, Rejoin, Settings, Time, Topology, Workload,
};

const CLASSIC: Settings = Settings::CLASSIC;
const NONE: Faults = Faults::NONE;

/// Two of the three addresses reach the same node.
const DUPLICATE_ADDRESS: Settings = Settings { topology: Topology::OneNodeTwice, ..CLASSIC };

const TWO_TICKS: Time = Time::Timed { ttl: 2, margin: 0, fast: 0, slow: 0 };

/// Client A wins, and its request to node 2 may never arrive.
const WITHOUT_NODE_2: &[Move] =
    &[begin(A), Move::Serve(A, &[0, 1]), Move::Do(Action::GiveUp { client: A, node: 2 })];

pub(super) fn scenarios() -> Vec<Scenario> {
    [classic(), extensions(), tokens(), harmless()].concat()
}

/// Mutants that preserve token order, for which the checker must report no violation.
fn harmless() -> Vec<Scenario> {
    vec![
        with_mutant(
            "never-confirms",
            scenario(
                "h-never-confirms",
                "differing grants are never reconciled: attempts only fail more often",
                Settings { hint: Hint::None, abandon: true, ..TOKENS_ONLY },
                9050,
                &[holds(TokenOrder), reached(AllWin)],
            ),
        ),
        long(with_mutant(
            "plain-delete",
            scenario(
                "h-plain-delete-tokens",
                "a release that deletes any key breaks exclusion, but affects tokens no more than an early expiry",
                Settings { reduction: Reduction::Leave, hint: Hint::None, release: true, ..TOKENS_ONLY },
                557_152,
                &[holds(TokenOrder), reached(AllWin)],
            ),
        )),
    ]
}

fn classic() -> Vec<Scenario> {
    let late = Faults { loss: 1, ..NONE };
    let lock_only = Settings { workload: Workload::Nothing, ..CLASSIC };
    let retried = Settings {
        attempts: 2,
        time: Time::Timed { ttl: 2, margin: 0, fast: 0, slow: 0 },
        abandon: true,
        ..faults(lock_only, late)
    };
    vec![
        with_mutant(
            "plain-delete",
            scenario(
                "s12-plain-delete",
                "a release deletes whatever key is there",
                CLASSIC,
                0,
                &[violated(ReleaseSafety, 7)],
            ),
        ),
        scenario(
            "s12-plain-delete-repaired",
            "compare and delete: a release finds another owner's key, and leaves it",
            CLASSIC,
            20_510,
            &[holds(ReleaseSafety), holds(MutualExclusion)],
        ),
        with_mutant(
            "set-overwrites",
            scenario(
                "s12-set-overwrites",
                "a grant overwrites another owner's key",
                CLASSIC,
                0,
                &[violated(ReleaseSafety, 4), violated(MutualExclusion, 10)],
            ),
        ),
        long(scenario(
            "s13-owner-reused",
            "one owner value for all attempts of a client: a late release frees the next attempt's key",
            Settings { owners: Owners::PerClient, ..retried },
            0,
            &[violated_eventually(MutualExclusion)],
        )),
        scenario(
            "s13-owner-reused-one-node",
            "the same on one node",
            Settings { nodes: 1, owners: Owners::PerClient, ..retried },
            0,
            &[violated(MutualExclusion, 9)],
        ),
        scenario(
            "s13-owner-reused-repaired",
            "a fresh owner value for each attempt, on one node: the late release finds another owner's key, and leaves it",
            Settings { nodes: 1, ..retried },
            21_022,
            &[holds(MutualExclusion), holds(ReleaseSafety)],
        ),
        with_mutant(
            "validity-from-end",
            scenario(
                "s14-validity-from-end",
                "validity counted from the end of the acquisition",
                CLASSIC,
                0,
                &[violated(MutualExclusion, 13)],
            ),
        ),
        scenario(
            "s14-validity-from-end-repaired",
            "validity counted from the beginning of the attempt",
            CLASSIC,
            20_510,
            &[holds(MutualExclusion), holds(NoExpiredGrant)],
        ),
        with_mutant(
            "no-drift",
            scenario(
                "s15-no-margin",
                "no drift allowance, and a node's clock runs fast",
                drift(CLASSIC, 1, 1, 0),
                0,
                &[violated(MutualExclusion, 12)],
            ),
        ),
        with_mutant(
            "no-elapsed-check",
            scenario(
                "s15-no-elapsed-check",
                "the remaining validity is not checked",
                CLASSIC,
                0,
                &[violated(NoExpiredGrant, 7)],
            ),
        ),
        with_mutant(
            "fast-path-minority",
            scenario("s16-minority", "quorum off by one", CLASSIC, 0, &[violated(MutualExclusion, 6)]),
        ),
        with_mutant(
            "majority-of-answers",
            scenario(
                "s16-majority-of-answers",
                "a majority of the replies instead of all nodes",
                CLASSIC,
                0,
                &[violated(MutualExclusion, 6)],
            ),
        ),
        with_mutant(
            "unknown-is-grant",
            scenario(
                "s16-unknown-is-grant",
                "a missing reply counts as a grant",
                faults(CLASSIC, late),
                0,
                &[violated(MutualExclusion, 9)],
            ),
        ),
        with_mutant(
            "fast-path-minority",
            scenario(
                "s16-half",
                "half of an even number of nodes",
                Settings { nodes: 4, ..lock_only },
                0,
                &[violated(MutualExclusion, 10)],
            ),
        ),
        scenario(
            "s16-one-node-twice",
            "two addresses of one node counted as two: its key is refused the second time, so it stays safe",
            DUPLICATE_ADDRESS.plain(),
            106_118,
            &[holds(MutualExclusion), reached(AllWin), reached(NobodyWins)],
        ),
        scenario(
            "s16-two-lists",
            "two clients with different node lists: majorities that do not intersect",
            Settings { nodes: 5, topology: Topology::OwnLists, ..lock_only }.plain(),
            0,
            &[violated(MutualExclusion, 10)],
        )
        .excluded_by("one-node-list"),
        scenario(
            "s18-two-steps",
            "key first, TTL in a second step: a crash in between leaves the key forever",
            Settings { two_steps: true, ..faults(CLASSIC, Faults { crash: 1, ..NONE }) },
            0,
            &[violated(Orphan, 3)],
        ),
        scenario(
            "s18-two-steps-repaired",
            "key and TTL in one step: a crash leaves the key for a TTL and no longer",
            faults(CLASSIC, Faults { crash: 1, ..NONE }),
            31_872,
            &[holds(Orphan), holds(MutualExclusion)],
        ),
        with_mutant(
            "release-only-signed",
            scenario(
                "l3-release-only-signed",
                "a failed attempt releases only where it knows of a key",
                super::liveness::FULL_CLEANUP,
                0,
                &[reached_in(KeyLeftBehind, 3)],
            ),
        ),
    ]
}

fn extensions() -> Vec<Scenario> {
    let one_extension = faults(
        Settings { workload: Workload::Nothing, ..drift(CLASSIC, 0, 0, 0) },
        Faults { extend: 1, ..NONE },
    );
    let extend = Faults { extend: 1, ..NONE };
    let fenced = Settings { mode: Mode::Fenced, ..drift(CLASSIC, 0, 0, 0) };
    let fenced = Settings { workload: Workload::Nothing, time: TWO_TICKS, ..fenced };
    let delayed_restart =
        Settings { rejoin: Rejoin::AfterSilence(2), ..faults(fenced, Faults { wipe: 1, ..extend }) };
    let resumed =
        Settings { nodes: 3, clients: 1, late_wake: true, ..faults(fenced, Faults { pause: 1, ..extend }) };
    let full_cleanup = Settings {
        mode: Mode::Fenced,
        workload: Workload::Nothing,
        release_rounds: 2,
        ..faults(super::liveness::FULL_CLEANUP, Faults { loss: 1, evict: 1, ..extend })
    };
    let mutated = |mutant, name, shows, steps| {
        with_mutant(mutant, scenario(name, shows, one_extension, 0, &[violated(MutualExclusion, steps)]))
    };
    vec![
        mutated("extend-minority", "s17-minority", "an extension accepted from a minority", 16),
        mutated(
            "extend-from-answer",
            "s17-from-answer",
            "validity after an extension counted from the reply",
            18,
        ),
        mutated("extend-any-key", "s17-any-key", "an extension that does not check the key's owner", 20),
        with_mutant(
            "extend-creates",
            scenario(
                "s17-creates",
                "an extension that creates a missing key",
                one_extension,
                0,
                &[violated(ReleaseSafety, 10)],
            ),
        ),
        long(scenario(
            "s17-restored",
            "a wiped node votes after a restart delay of one TTL, and the holder restores its key there: never two holders",
            delayed_restart,
            3_426_798,
            &[holds(MutualExclusion), holds(ReleaseSafety), reached(Restored), reached(AllWin)],
        )),
        with_mutant(
            "restore-unanswered",
            scenario(
                "s17-restore-unanswered",
                "a key that a node lacks counts before the node has restored it",
                Settings { prefix: WITHOUT_NODE_2, ..faults(fenced, Faults { loss: 1, ..extend }) },
                0,
                &[violated(MutualExclusion, 20)],
            ),
        ),
        with_mutant(
            "set-overwrites",
            scenario(
                "s17-restore-overwrites",
                "the same with a plain SET: another owner's key is overwritten",
                delayed_restart,
                0,
                &[violated(ReleaseSafety, 4)],
            ),
        ),
        with_mutant(
            "restore-expired",
            scenario(
                "s17-restore-expired",
                "replies to an extension still count after the lease has expired",
                resumed,
                0,
                &[violated(NoRevival, 13)],
            ),
        ),
        scenario(
            "s17-restore-expired-repaired",
            "nothing revives an expired lease",
            resumed,
            2_181,
            &[holds(NoRevival), reached(Win)],
        ),
        with_mutant(
            "restore-forgotten",
            scenario(
                "l3-restore-forgotten",
                "a restored key is not released where the reply was lost",
                full_cleanup,
                0,
                &[reached_in(KeyLeftBehind, 23)],
            ),
        ),
        scenario(
            "l3-restore-forgotten-repaired",
            "a release is retried where a key may have been restored",
            full_cleanup,
            41_640,
            &[unreached(KeyLeftBehind), reached(Restored)],
        ),
        scenario(
            "s17-repaired",
            "an extension with a quorum, counted from its beginning, that never creates a key",
            one_extension,
            246_421,
            &[holds(MutualExclusion), holds(ReleaseSafety), holds(NoWakeUpLoop), reached(AllWin)],
        ),
    ]
}

fn tokens() -> Vec<Scenario> {
    let late = faults(TOKENS_ONLY, Faults { loss: 1, ..NONE });
    let order = |mutant, name, shows, settings, steps| {
        with_mutant(mutant, scenario(name, shows, settings, 0, &[violated(TokenOrder, steps)]))
    };
    let no_hint = Settings { hint: Hint::None, ..TOKENS_ONLY };
    vec![
        order(
            "no-write-back",
            "f3-no-write-back",
            "the largest of a quorum of grants, not written back: tokens repeat",
            no_hint,
            12,
        ),
        order(
            "no-write-back",
            "f3-no-write-back-behind",
            "the largest of a quorum of grants, from counters 3,0,0: tokens decrease",
            with_counters(no_hint, [3, 0, 0, 0, 0]),
            11,
        ),
        order(
            "no-write-back",
            "f3-no-write-back-pause",
            "the largest of a quorum of grants, in the question `--fault pause` from counters 2,0,0: tokens decrease",
            PAUSE_FROM_UNEQUAL_COUNTERS,
            13,
        ),
        order("fast-path-minority", "m-fast-path-minority", "one matching vote too few", no_hint, 6),
        order("confirm-minority", "m-confirm-minority", "a confirm with one vote too few", no_hint, 13),
        order(
            "numbers-may-differ",
            "m-numbers-may-differ",
            "counters that differ by one count as equal",
            no_hint,
            11,
        ),
        order("larger-confirms", "m-larger-confirms", "a larger counter counts as a confirmation", late, 18),
        order(
            "grant-does-not-raise",
            "m-grant-does-not-raise",
            "a grant does not raise the counter",
            no_hint,
            11,
        ),
        order(
            "hint-assigned",
            "m-hint-assigned",
            "a hint is taken even if it is smaller",
            Settings { hint: Hint::Any(1), ..TOKENS_ONLY },
            11,
        ),
        order(
            "hint-not-above",
            "m-hint-not-above",
            "a hint equal to the counter counts as an increment",
            Settings { hint: Hint::Any(1), ..TOKENS_ONLY },
            11,
        ),
        order(
            "confirm-any-key",
            "m-confirm-any-key",
            "a confirm does not check the key's owner",
            no_hint,
            16,
        ),
        order(
            "confirm-absent-key",
            "m-confirm-absent-key",
            "a confirm treats a missing key as its own",
            no_hint,
            18,
        ),
        order("confirm-lowers", "m-confirm-lowers", "a confirm lowers the counter", late, 20),
        order(
            "confirm-does-not-raise",
            "m-confirm-does-not-raise",
            "a confirm replies but does not raise the counter",
            no_hint,
            17,
        ),
        order(
            "number-ends-with-key",
            "m-number-ends-with-key",
            "the counter expires with the key",
            no_hint,
            11,
        ),
        order(
            "smaller-confirms",
            "m-smaller-confirms",
            "a vote for an older, smaller counter still counts after the client moved to a larger one",
            no_hint,
            16,
        ),
        order(
            "empty-votes",
            "m-empty-votes",
            "a wiped node votes",
            faults(no_hint, Faults { wipe: 1, ..NONE }),
            11,
        ),
        with_mutant(
            "plain-delete",
            scenario(
                "m-plain-delete-fenced",
                "a release deletes whatever key is there, in the fenced protocol",
                FENCED,
                0,
                &[violated(ReleaseSafety, 7)],
            ),
        ),
    ]
}
