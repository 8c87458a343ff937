//! Scenarios in which nodes join after a data loss, a restart or their creation (`R10`).
//!
//! `j1` has one joiner, `j2` concurrent joiners, `j3` bootstraps, `j4` node lists of different sizes, and
//! `j5` lost lock keys. A joiner can always stop at any step, since its requests may never arrive.

use super::builders::{
    REDUCED, broken, faults, holds, long, numbers, open, reached, scenario, violated, with,
};
use crate::scenario::Scenario;
use crate::world::Property::{AllWin, Joined, MutualExclusion, SecondWin, TokenOrder};
use crate::world::{Faults, Hint, JoinTask, Reduction, Settings, Time, Workload};

const NONE: Faults = Faults::NONE;
const WIPE: Faults = Faults { wipe: 1, ..NONE };

/// Two attempts of one client, the second at any moment after the first began.
const LONE: Settings = Settings { hint: Hint::None, clients: 1, attempts: 2, ..REDUCED };

/// Initial counters with the smallest difference that allows a repeated token.
const AHEAD: [u8; 5] = [1, 0, 0, 0, 0];

pub(super) const ONE: &[JoinTask] = &[JoinTask::new(2)];
pub(super) const TWO: &[JoinTask] = &[JoinTask::new(2), JoinTask::new(3)];
pub(super) const THREE: &[JoinTask] = &[JoinTask::new(2), JoinTask::new(3), JoinTask::new(4)];
const ALIKE: &[JoinTask] = &[JoinTask::new(2), JoinTask::new(2)];
/// A joiner that lists only the first two nodes.
const SHORT: &[JoinTask] = &[JoinTask { list: 0b011, ..JoinTask::new(2) }];

pub(super) const fn joined(joiners: &'static [JoinTask], all: Faults) -> Settings {
    Settings { joiners, ..faults(LONE, all) }
}

const fn at_once(joiners: &'static [JoinTask], all: Faults) -> Settings {
    Settings { snapshots: true, ..joined(joiners, all) }
}

const fn pair(settings: Settings) -> Settings {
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
    ..pair(at_once(ONE, WIPE))
};

pub(super) fn scenarios() -> Vec<Scenario> {
    [one(), several(), starts(), lists(), exclusion(), mutants()].concat()
}

fn safe(name: &'static str, states: u64, shows: &'static str, settings: Settings) -> Scenario {
    let expect = [holds(TokenOrder), reached(AllWin), reached(SecondWin), reached(Joined)];
    scenario(name, shows, settings, states, &expect)
}

fn one() -> Vec<Scenario> {
    vec![
        safe(
            "j1-lost-data",
            200_627,
            "a node loses its data and rejoins above every counter, between and during two attempts",
            numbers(joined(ONE, WIPE), AHEAD),
        ),
        safe(
            "j1-lost-data-twice",
            157_841,
            "the same with two data losses, including on a node that is still joining",
            joined(ONE, Faults { wipe: 2, ..NONE }),
        ),
        safe(
            "j1-restart",
            234_452,
            "a node restarts with its data, including the lock key: it does not vote until it has rejoined",
            numbers(joined(ONE, Faults { restart: 1, ..NONE }), AHEAD),
        ),
        long(safe(
            "j1-restart-of-all",
            733_030,
            "every node may restart: a bootstrap continues above the counters that they kept",
            joined(ONE, Faults { restart: 3, ..NONE }),
        )),
        safe(
            "j1-old-copy",
            310_290,
            "a node restarts with older data, which may bring a lock key back",
            joined(ONE, Faults { rollback: 1, ..NONE }),
        ),
        safe(
            "j1-late-requests",
            341_510,
            "the joiner gives up waiting for a node, and its request arrives at any later time",
            joined(ONE, Faults { wipe: 2, joiner_loss: 1, ..NONE }),
        ),
        long(safe(
            "j1-lossy",
            636_723,
            "two of the client's requests or replies are lost or late",
            joined(ONE, Faults { wipe: 1, loss: 2, ..NONE }),
        )),
        long(safe(
            "j1-other-slot",
            525_774,
            "counters of other slots increase: slots share only the upper bound on all counters",
            joined(ONE, Faults { wipe: 1, neighbour: 2, ..NONE }),
        )),
        safe(
            "j1-same-slot",
            491_103,
            "another lock in the same slot is acquired: they share a counter",
            joined(ONE, Faults { wipe: 1, slot: 1, ..NONE }),
        ),
        long(broken(
            "j1-requests-twice",
            "claim and admission arrive a second time, at a node that had joined, granted and lost its data again: a token repeats, hence each is sent once",
            numbers(joined(ONE, Faults { wipe: 2, joiner_repeat: 2, ..NONE }), AHEAD),
        )),
    ]
}

fn several() -> Vec<Scenario> {
    let two_losses = Faults { wipe: 2, ..NONE };
    vec![
        long(safe("j2-two-joiners", 1_300_567, "two joiners at once", at_once(TWO, WIPE))),
        long(safe(
            "j2-two-joiners-every-look",
            6_655_722,
            "the same, with each probe as a separate step",
            joined(TWO, WIPE),
        )),
        long(safe(
            "j2-two-joiners-two-losses",
            8_828_500,
            "two joiners at once, two data losses",
            at_once(TWO, two_losses),
        )),
        long(safe(
            "j2-joiner-dies",
            3_522_377,
            "one of two joiners crashes at any step; what it has sent may still arrive",
            at_once(TWO, Faults { wipe: 1, joiner_crash: 1, ..NONE }),
        )),
        open(safe(
            "j2-late-raise",
            0,
            "a raise arrives after its join has ended and its node has rejoined",
            numbers(at_once(TWO, Faults { wipe: 1, restart: 1, ..NONE }), AHEAD),
        )),
        open(safe("j2-three-joiners", 0, "three joiners at once", at_once(THREE, WIPE))),
        open(safe(
            "j2-five-nodes",
            0,
            "two joiners at once on five nodes, two data losses",
            Settings { nodes: 5, ..at_once(TWO, two_losses) },
        )),
        open(safe(
            "j2-five-nodes-three-joiners",
            0,
            "three joiners at once on five nodes, two data losses",
            Settings { nodes: 5, ..at_once(THREE, two_losses) },
        )),
        long(broken(
            "j2-one-epoch",
            "two joiners choose the same epoch: a token repeats, hence an epoch is 53 random bits",
            numbers(at_once(ALIKE, two_losses), AHEAD),
        )),
    ]
}

fn starts() -> Vec<Scenario> {
    vec![
        safe(
            "j3-first-start",
            8_735,
            "new nodes bootstrap while two clients are already acquiring",
            pair(fresh(joined(ONE, NONE))),
        ),
        safe("j3-two-first-starts", 405_635, "two bootstraps at once", fresh(joined(TWO, NONE))),
        long(safe(
            "j3-late-first-start",
            1_908_013,
            "a bootstrap that began before a grant reaches its node after it was wiped, and races with a join",
            fresh(at_once(TWO, WIPE)),
        )),
    ]
}

fn lists() -> Vec<Scenario> {
    let short = numbers(joined(SHORT, WIPE), AHEAD).plain();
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
        ),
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
        long(with(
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
    let lost = numbers(joined(ONE, WIPE), AHEAD);
    let mutated = |mutant, name, shows, settings, steps| {
        with(mutant, scenario(name, shows, settings, 0, &[violated(TokenOrder, steps)]))
    };
    let found = |mutant, name, shows, settings| long(with(mutant, broken(name, shows, settings)));
    let old_copy = faults(LONE, Faults { rollback: 1, ..NONE });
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
            fresh(joined(TWO, WIPE)),
            28,
        ),
        long(mutated(
            "floor-not-above",
            "m-floor-not-above",
            "a node joins at the largest counter and not above it, with a lock key that survived its restart",
            pair(joined(ONE, Faults { restart: 1, ..NONE })),
            24,
        )),
        long(mutated(
            "admit-unclaimed",
            "m-admit-unclaimed",
            "a node is admitted regardless of who claimed it, and an admission arrives twice",
            numbers(joined(ONE, Faults { wipe: 2, joiner_repeat: 1, ..NONE }), AHEAD),
            27,
        )),
        found(
            "raise-before-claims",
            "m-raise-before-claims",
            "a join raises the other nodes before it claims the non-voting ones",
            joined(ONE, Faults { wipe: 1, restart: 1, slot: 1, ..NONE }),
        ),
        found(
            "start-on-quorum",
            "m-start-on-quorum",
            "a bootstrap proceeds after claiming only a quorum",
            fresh(joined(TWO, WIPE)),
        ),
        long(with(
            "forget-any-epoch",
            safe(
                "h-forget-any-epoch",
                405_635,
                "a node leaves its epoch even if the joiner saw another: as safe for tokens as a restart, but it undoes a join",
                fresh(joined(TWO, NONE)),
            ),
        )),
    ]
}
