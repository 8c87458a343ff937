//! Scenarios in which nodes join after a data loss, a restart or their creation (`R10`).
//!
//! `j1` has one joiner, `j2` concurrent joiners, `j3` bootstraps, `j4` node lists of different sizes, and
//! `j5` lost lock keys. A joiner can always stop at any step, since its requests may never arrive.

use super::builders::{
    PARTIAL_ORDER, breaks_token_order, faults, holds, long, reached, scenario, violated, with_counters,
    with_mutant,
};
use crate::world::Property::{AllWin, Joined, MutualExclusion, SecondWin, TokenOrder};
use crate::world::scenario::Scenario;
use crate::world::{Faults, Hint, JoinTask, Reduction, Settings, Time, Workload};

const NONE: Faults = Faults::NONE;
const WIPE: Faults = Faults { wipe: 1, ..NONE };

/// Two attempts of one client, the second at any moment after the first began.
const ONE_CLIENT_TWO_ATTEMPTS: Settings =
    Settings { hint: Hint::None, clients: 1, attempts: 2, ..PARTIAL_ORDER };

/// Initial counters with the smallest difference that allows a repeated token.
const ONE_COUNTER_AHEAD: [u8; 5] = [1, 0, 0, 0, 0];

pub(super) const ONE_JOINER: &[JoinTask] = &[JoinTask::new(2)];
pub(super) const TWO_JOINERS: &[JoinTask] = &[JoinTask::new(2), JoinTask::new(3)];
pub(super) const THREE_JOINERS: &[JoinTask] = &[JoinTask::new(2), JoinTask::new(3), JoinTask::new(4)];
const SAME_EPOCH_JOINERS: &[JoinTask] = &[JoinTask::new(2), JoinTask::new(2)];
/// A joiner that lists only the first two nodes.
const SHORT_LIST_JOINER: &[JoinTask] = &[JoinTask { list: 0b011, ..JoinTask::new(2) }];

pub(super) const fn with_joiners(joiners: &'static [JoinTask], all: Faults) -> Settings {
    Settings { joiners, ..faults(ONE_CLIENT_TWO_ATTEMPTS, all) }
}

const fn with_atomic_probes(joiners: &'static [JoinTask], all: Faults) -> Settings {
    Settings { snapshots: true, ..with_joiners(joiners, all) }
}

const fn two_clients(settings: Settings) -> Settings {
    Settings { clients: 2, attempts: 1, ..settings }
}

const fn fresh(settings: Settings) -> Settings {
    Settings { fresh: true, ..settings }
}

/// A timed model with two clients and no resource.
const TIMED: Settings = Settings {
    time: Time::Timed { ttl: 2, margin: 0, fast: 0, slow: 0 },
    workload: Workload::Nothing,
    reduction: Reduction::Leave,
    release: true,
    atomic_reads: true,
    ticks: 0,
    ..two_clients(with_atomic_probes(ONE_JOINER, WIPE))
};

pub(super) fn scenarios() -> Vec<Scenario> {
    [one_joiner(), concurrent_joiners(), bootstraps(), node_lists(), exclusion(), mutants()].concat()
}

fn safe(name: &'static str, states: u64, shows: &'static str, settings: Settings) -> Scenario {
    let expect = [holds(TokenOrder), reached(AllWin), reached(SecondWin), reached(Joined)];
    scenario(name, shows, settings, states, &expect)
}

fn one_joiner() -> Vec<Scenario> {
    vec![
        safe(
            "j1-lost-data",
            200_627,
            "a node loses its data and rejoins above every counter, between and during two attempts",
            with_counters(with_joiners(ONE_JOINER, WIPE), ONE_COUNTER_AHEAD),
        ),
        safe(
            "j1-lost-data-twice",
            157_841,
            "the same with two data losses, including on a node that is still joining",
            with_joiners(ONE_JOINER, Faults { wipe: 2, ..NONE }),
        ),
        safe(
            "j1-restart",
            234_452,
            "a node restarts with its data, including the lock key: it does not vote until it has rejoined",
            with_counters(with_joiners(ONE_JOINER, Faults { restart: 1, ..NONE }), ONE_COUNTER_AHEAD),
        ),
        long(safe(
            "j1-restart-of-all",
            733_030,
            "every node may restart: a bootstrap continues above the counters that they kept",
            with_joiners(ONE_JOINER, Faults { restart: 3, ..NONE }),
        )),
        safe(
            "j1-old-copy",
            310_290,
            "a node restarts with older data, which may bring a lock key back",
            with_joiners(ONE_JOINER, Faults { rollback: 1, ..NONE }),
        ),
        safe(
            "j1-late-requests",
            341_510,
            "the joiner gives up waiting for a node, and its request arrives at any later time",
            with_joiners(ONE_JOINER, Faults { wipe: 2, joiner_loss: 1, ..NONE }),
        ),
        long(safe(
            "j1-lossy",
            636_723,
            "two of the client's requests or replies are lost or late",
            with_joiners(ONE_JOINER, Faults { wipe: 1, loss: 2, ..NONE }),
        )),
        long(safe(
            "j1-other-slot",
            525_774,
            "counters of other slots increase: slots share only the upper bound on all counters",
            with_joiners(ONE_JOINER, Faults { wipe: 1, neighbour: 2, ..NONE }),
        )),
        safe(
            "j1-same-slot",
            491_103,
            "another lock in the same slot is acquired: they share a counter",
            with_joiners(ONE_JOINER, Faults { wipe: 1, slot: 1, ..NONE }),
        ),
        long(breaks_token_order(
            "j1-requests-twice",
            "claim and admission arrive a second time, at a node that had joined, granted and lost its data again: a token repeats, hence each is sent once",
            with_counters(
                with_joiners(ONE_JOINER, Faults { wipe: 2, joiner_repeat: 2, ..NONE }),
                ONE_COUNTER_AHEAD,
            ),
        ).excluded_by("faithful-connections")),
    ]
}

fn concurrent_joiners() -> Vec<Scenario> {
    let two_losses = Faults { wipe: 2, ..NONE };
    vec![
        long(safe("j2-two-joiners", 1_300_567, "two joiners at once", with_atomic_probes(TWO_JOINERS, WIPE))),
        long(safe(
            "j2-two-joiners-every-look",
            6_655_722,
            "the same, with each probe as a separate step",
            with_joiners(TWO_JOINERS, WIPE),
        )),
        long(safe(
            "j2-two-joiners-two-losses",
            8_828_500,
            "two joiners at once, two data losses",
            with_atomic_probes(TWO_JOINERS, two_losses),
        )),
        long(safe(
            "j2-joiner-dies",
            3_522_377,
            "one of two joiners crashes at any step; what it has sent may still arrive",
            with_atomic_probes(TWO_JOINERS, Faults { wipe: 1, joiner_crash: 1, ..NONE }),
        )),
        long(
            breaks_token_order(
                "j2-one-epoch",
                "two joiners choose the same epoch: a token repeats, hence an epoch is 53 random bits",
                with_counters(with_atomic_probes(SAME_EPOCH_JOINERS, two_losses), ONE_COUNTER_AHEAD),
            )
            .excluded_by("distinct-random-values"),
        ),
    ]
}

fn bootstraps() -> Vec<Scenario> {
    vec![
        safe(
            "j3-first-start",
            8_735,
            "new nodes bootstrap while two clients are already acquiring",
            two_clients(fresh(with_joiners(ONE_JOINER, NONE))),
        ),
        safe(
            "j3-two-first-starts",
            405_635,
            "two bootstraps at once",
            fresh(with_joiners(TWO_JOINERS, NONE)),
        ),
        long(safe(
            "j3-late-first-start",
            1_908_013,
            "a bootstrap that began before a grant reaches its node after it was wiped, and races with a join",
            fresh(with_atomic_probes(TWO_JOINERS, WIPE)),
        )),
    ]
}

fn node_lists() -> Vec<Scenario> {
    let short = with_counters(with_joiners(SHORT_LIST_JOINER, WIPE), ONE_COUNTER_AHEAD).plain();
    vec![
        scenario(
            "j4-shorter-list",
            "a joiner lists only two of the three nodes: it detects the mismatch in their records, and stops",
            short,
            54_195,
            &[holds(TokenOrder), reached(AllWin), reached(SecondWin)],
        ),
        scenario(
            "j4-shorter-list-unsaid",
            "the same where records do not say how many nodes there are: a token repeats",
            Settings { unsaid: true, ..short },
            0,
            &[violated(TokenOrder, 26)],
        )
        .excluded_by("one-node-list"),
    ]
}

fn exclusion() -> Vec<Scenario> {
    vec![
        long(scenario(
            "j5-forgotten-lock",
            "a node loses a lock key, and its rejoin copies the key back: never two holders",
            TIMED,
            2_815_596,
            &[holds(MutualExclusion), holds(TokenOrder), reached(AllWin), reached(Joined)],
        )),
        long(with_mutant(
            "no-copy",
            scenario(
                "j5-forgotten-lock-no-wait",
                "the same if the rejoin neither waits nor copies: two holders",
                TIMED,
                0,
                &[violated(MutualExclusion, 23)],
            ),
        )),
    ]
}

fn mutants() -> Vec<Scenario> {
    let lost = with_counters(with_joiners(ONE_JOINER, WIPE), ONE_COUNTER_AHEAD);
    let mutated = |mutant, name, shows, settings, steps| {
        with_mutant(mutant, scenario(name, shows, settings, 0, &[violated(TokenOrder, steps)]))
    };
    let deep_mutant =
        |mutant, name, shows, settings| long(with_mutant(mutant, breaks_token_order(name, shows, settings)));
    let old_copy = faults(ONE_CLIENT_TWO_ATTEMPTS, Faults { rollback: 1, ..NONE });
    vec![
        mutated("epoch-ignored", "m-epoch-ignored", "votes from different epochs count as equal", lost, 25),
        mutated("raise-keeps-epoch", "m-raise-keeps-epoch", "a join begins no new epoch", lost, 25),
        mutated("raise-minority", "m-raise-minority", "a join proceeds with only one raised node", lost, 23),
        mutated(
            "floor-not-largest",
            "m-floor-not-largest",
            "a node joins above the counter of one raised node, not of all",
            lost,
            24,
        ),
        mutated(
            "high-not-kept",
            "m-high-not-kept",
            "grants do not raise the upper bound on all counters",
            lost,
            25,
        ),
        mutated(
            "life-ignored",
            "m-life-ignored",
            "a handshake does not detect that the server restarted with older data",
            old_copy,
            10,
        ),
        mutated(
            "ungreeted-votes",
            "m-ungreeted-votes",
            "a node with older data votes before any handshake",
            old_copy,
            10,
        ),
        mutated(
            "start-without-second-look",
            "m-start-without-second-look",
            "a bootstrap does not recheck its claims",
            fresh(with_joiners(TWO_JOINERS, WIPE)),
            28,
        ),
        long(mutated(
            "floor-not-above",
            "m-floor-not-above",
            "a node joins at the largest counter and not above it, with a lock key that survived its restart",
            two_clients(with_joiners(ONE_JOINER, Faults { restart: 1, ..NONE })),
            24,
        )),
        long(mutated(
            "admit-unclaimed",
            "m-admit-unclaimed",
            "a node is admitted regardless of who claimed it, and an admission arrives twice",
            with_counters(
                with_joiners(ONE_JOINER, Faults { wipe: 2, joiner_repeat: 1, ..NONE }),
                ONE_COUNTER_AHEAD,
            ),
            27,
        )),
        deep_mutant(
            "raise-before-claims",
            "m-raise-before-claims",
            "a join raises the other nodes before it claims the non-voting ones",
            with_joiners(ONE_JOINER, Faults { wipe: 1, restart: 1, slot: 1, ..NONE }),
        ),
        deep_mutant(
            "start-on-quorum",
            "m-start-on-quorum",
            "a bootstrap proceeds after claiming only a quorum",
            fresh(with_joiners(TWO_JOINERS, WIPE)),
        ),
        long(with_mutant(
            "forget-any-epoch",
            safe(
                "h-forget-any-epoch",
                405_635,
                "a node leaves its epoch even if the joiner saw another: as safe for tokens as a restart, but it undoes a join",
                fresh(with_joiners(TWO_JOINERS, NONE)),
            ),
        )),
    ]
}
