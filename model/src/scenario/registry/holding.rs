//! Scenarios of holding and releasing with realistic settings: automatic extension up to the maximum hold,
//! extensions with another TTL, timeouts shorter than the TTL, and repeated releases.
//!
//! Most need only one client: while its keys occupy a quorum, no other client can acquire the lock.

use super::builders::{
    FENCED, broken, faults, holds, long, numbers, reached, reached_in, scenario, unreached, violated, with,
};
use super::joins::{ONE, TWO, joined};
use crate::scenario::Scenario;
use crate::world::Property::{
    AllWin, Extended, HeldToTheEnd, HoldBounded, Joined, KeyLeftBehind, MutualExclusion, NoLostUpdate,
    NoWakeUpLoop, QuorumLocked, ReleaseSafety, Restored, SecondWin, TokenOrder,
};
use crate::world::{Automatic, Faults, Reduction, Settings, Time, Workload};

const NONE: Faults = Faults::NONE;
const LOSS: Faults = Faults { loss: 1, ..NONE };
const EXTENSION: Faults = Faults { extend: 1, ..NONE };

const fn timed(ttl: u8, margin: u8) -> Time {
    Time::Timed { ttl, margin, fast: 0, slow: 0 }
}

/// One holder of a fenced lock.
const ALONE: Settings = Settings { clients: 1, workload: Workload::Nothing, ..FENCED };

/// A holder with automatic extension, and a node timeout below the TTL.
const AUTOMATIC: Settings = Settings {
    time: timed(3, 0),
    node_timeout: 1,
    automatic: Some(Automatic { interval: 1, max_hold: 6 }),
    ..faults(ALONE, LOSS)
};

/// Two clients that compete for a fenced lock.
const PAIR: Settings = Settings { clients: 2, time: timed(2, 0), ..ALONE };

/// A holder extends by hand, and asks for this TTL.
const fn by_hand(extended_ttl: u8) -> Settings {
    Settings { extended_ttl, ..faults(ALONE, EXTENSION) }
}

/// Extends to two ticks, because the model encodes a check as an extension to one.
const SHORTER: Settings = Settings { time: timed(3, 0), ..by_hand(2) };

pub(super) fn scenarios() -> Vec<Scenario> {
    [extensions(), timeouts(), releases(), evictions(), joins()].concat()
}

fn extensions() -> Vec<Scenario> {
    let locked = [holds(QuorumLocked), holds(NoWakeUpLoop), reached(Extended)];
    vec![
        scenario(
            "s17-automatic",
            "automatic extension: a quorum stays locked while the lease is valid, at most for the maximum hold",
            AUTOMATIC,
            25_991,
            &[&locked[..], &[holds(HoldBounded), reached(HeldToTheEnd)]].concat(),
        ),
        long(scenario(
            "s17-automatic-two-clients",
            "the same with a contender: never two holders",
            Settings { automatic: Some(Automatic { interval: 1, max_hold: 3 }), ..PAIR },
            435_309,
            &[holds(MutualExclusion), holds(TokenOrder), reached(Extended), reached(AllWin)],
        )),
        with(
            "cap-moves",
            scenario(
                "l6-cap-moves",
                "every extension postpones the end of the maximum hold",
                AUTOMATIC,
                0,
                &[violated(HoldBounded, 23)],
            ),
        ),
        with(
            "rounds-mixed",
            scenario(
                "s17-rounds-mixed",
                "a reply to an older extension counts for the latest",
                AUTOMATIC,
                0,
                &[violated(QuorumLocked, 19)],
            ),
        ),
        scenario(
            "s17-shorter",
            "an extension with a shorter TTL does not shorten the lease",
            SHORTER,
            1_516,
            &[holds(QuorumLocked), reached(AllWin)],
        ),
        with(
            "extend-shortens",
            scenario(
                "s17-shortened",
                "an extension with a shorter TTL makes the key expire earlier",
                SHORTER,
                0,
                &[violated(QuorumLocked, 9)],
            ),
        ),
        scenario("s17-longer", "an extension with a longer TTL", by_hand(5), 1_035, &locked),
        scenario(
            "s17-raised",
            "a writer raises its TTL when it is admitted, and automatic extensions keep the new TTL",
            Settings {
                raises_ttl: true,
                automatic: Some(Automatic { interval: 2, max_hold: 7 }),
                ..by_hand(4)
            },
            3_191,
            &[&locked[..], &[holds(HoldBounded), reached(HeldToTheEnd)]].concat(),
        ),
        long(scenario(
            "s17-fenced",
            "an extension of a fenced lock while the holder accesses the resource",
            Settings { workload: FENCED.workload, ..faults(PAIR, EXTENSION) },
            1_175_215,
            &[
                holds(MutualExclusion),
                holds(NoLostUpdate),
                holds(TokenOrder),
                holds(ReleaseSafety),
                reached(Extended),
                reached(AllWin),
            ],
        )),
    ]
}

fn timeouts() -> Vec<Scenario> {
    vec![scenario(
        "s8p-short-timeout",
        "the node timeout is shorter than the TTL, and an abandoned request arrives late",
        Settings { node_timeout: 1, ..faults(PAIR, LOSS) },
        985_302,
        &[holds(MutualExclusion), holds(TokenOrder), holds(ReleaseSafety), reached(AllWin)],
    )]
}

fn releases() -> Vec<Scenario> {
    let tidy = Settings { release_rounds: 2, ..faults(super::liveness::TIDY, LOSS) };
    vec![
        scenario(
            "l3-repeated-release",
            "a release is retried where the grant is in doubt: a late grant is released too",
            tidy,
            2_388,
            &[unreached(KeyLeftBehind)],
        ),
        with(
            "absent-settles",
            scenario(
                "l3-absent-settles",
                "a node's reply that it lacks the key is taken as final, although its grant is in doubt",
                tidy,
                0,
                &[reached_in(KeyLeftBehind, 14)],
            ),
        ),
        long(scenario(
            "l3-repeated-release-next",
            "retried releases never delete another owner's key, on one node",
            Settings {
                nodes: 1,
                attempts: 2,
                release_rounds: 2,
                reduction: Reduction::None,
                ..faults(PAIR, LOSS)
            },
            1_553_888,
            &[holds(ReleaseSafety), holds(MutualExclusion), reached(AllWin)],
        )),
    ]
}

/// Under an evicting `maxmemory-policy` a node loses its lock key, its record, or both. The last is
/// `s3-empty-restart-fenced`.
fn evictions() -> Vec<Scenario> {
    let record = Faults { unrecord: 1, ..NONE };
    vec![
        long(scenario(
            "s7-record-evicted",
            "a node's record is evicted: the node does not vote; exclusion and token order hold",
            faults(FENCED, record),
            1_354_937,
            &[holds(MutualExclusion), holds(NoLostUpdate), holds(TokenOrder), reached(AllWin)],
        )),
        long(scenario(
            "j1-record-evicted",
            "a node rejoins after its record was evicted, with the lock key that it kept; the key may be evicted too",
            numbers(joined(ONE, Faults { evict: 1, ..record }), [1, 0, 0, 0, 0]),
            813_144,
            &[holds(TokenOrder), reached(AllWin), reached(SecondWin), reached(Joined)],
        )),
        long(scenario(
            "s7-record-evicted-extended",
            "the same while a holder extends",
            Settings { time: timed(2, 0), ..faults(PAIR, Faults { extend: 1, evict: 0, ..record }) },
            2_739_886,
            &[holds(MutualExclusion), holds(TokenOrder), reached(Extended), reached(Restored)],
        )),
    ]
}

fn joins() -> Vec<Scenario> {
    let wipe = Faults { wipe: 1, ..NONE };
    vec![
        with(
            "confirm-forgets-high",
            broken(
                "m-confirm-forgets-high",
                "a confirm does not raise the upper bound on all counters",
                numbers(joined(ONE, wipe), [3, 0, 0, 0, 0]),
            ),
        ),
        with(
            "unheard-raise-counts",
            broken(
                "m-unheard-raise-counts",
                "a node that has not answered a raise counts as raised",
                numbers(joined(ONE, Faults { joiner_loss: 1, ..wipe }), [3, 3, 0, 0, 0]),
            ),
        ),
        long(with(
            "part-of-answers",
            broken(
                "m-part-of-answers",
                "a bootstrap proceeds when one reply to its second probe is missing",
                // The mutant ignores the node with the highest number, so the nodes are not interchangeable.
                Settings { fresh: true, ..joined(TWO, wipe) }.plain(),
            ),
        )),
    ]
}
