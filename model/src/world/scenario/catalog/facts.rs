//! Scenarios for the claims that the design relies on.

use super::builders::{
    FENCED, QUESTION, TOKENS_ONLY, drift, faults, guard, holds, long, reached, reached_in, scenario, violated,
};
use crate::world::Property::{
    AllWin, Confirm, Failure, FenceRefuses, MutualExclusion, NoExpiredGrant, NoLostUpdate, NoWakeUpLoop,
    Orphan, ReleaseSafety, TokenOrder, Win,
};
use crate::world::scenario::Scenario;
use crate::world::{Faults, Guard, Rejoin, Settings, Time, UNLIMITED, Workload};

/// Two clients that may pause at any step, on nodes whose clocks may run fast.
const PAUSED: Settings = Settings {
    time: Time::Timed { ttl: 2, margin: 1, fast: 1, slow: 0 },
    workload: Workload::Nothing,
    node_timeout: 1,
    ..faults(FENCED, Faults { pause: 1, ..Faults::NONE })
};

pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        scenario(
            "fact3-tokens",
            "tokens are unique and ordered with no clock at all; grants that agree need one round trip",
            Settings { abandon: true, ..TOKENS_ONLY },
            206_096,
            &[holds(TokenOrder), reached(AllWin), reached_in(Win, 5), reached(Confirm), reached(Failure)],
        ),
        long(scenario(
            "fact3-tokens-lossy",
            "the same when any number of replies are lost and requests arrive late",
            faults(TOKENS_ONLY, Faults { loss: UNLIMITED, ..Faults::NONE }),
            3_464_619,
            &[holds(TokenOrder), reached(AllWin)],
        )),
        scenario(
            "fact4-fence-on-writes",
            "a fence on writes only does not stop a lost update",
            guard(Settings::BASIC, Guard::Writes),
            1_164_993,
            &[violated(NoLostUpdate, 16), holds(TokenOrder), holds(ReleaseSafety), reached(FenceRefuses)],
        )
        .excluded_by("protected-writes"),
        scenario(
            "fact5-fence",
            "a fence on reads and writes: no lost update, whenever keys expire and however slow clients are",
            Settings::BASIC,
            1_059_698,
            &[
                holds(NoLostUpdate),
                holds(TokenOrder),
                holds(ReleaseSafety),
                reached(FenceRefuses),
                reached(AllWin),
                violated(MutualExclusion, 12),
            ],
        )
        .excluded_by("steady-clocks"),
        scenario(
            "fact5-fence-timed",
            "the same under a pause, a delayed write and a clock jump, while exclusion does fail",
            faults(QUESTION, Faults { pause: 1, delay: 1, jump: 1, ..Faults::NONE }),
            4_489,
            &[holds(NoLostUpdate), holds(TokenOrder), reached(FenceRefuses)],
        ),
        scenario(
            "fact6-empty-node-votes",
            "one node that restarts empty and votes breaks token order",
            Settings { rejoin: Rejoin::AsIfNew, ..faults(TOKENS_ONLY, Faults { wipe: 1, ..Faults::NONE }) },
            0,
            &[violated(TokenOrder, 11)],
        ),
        scenario(
            "fact6-waiting-does-not-help",
            "the same after a restart delay of a whole TTL: waiting does not restore counters",
            Settings {
                rejoin: Rejoin::AfterSilence(2),
                time: Time::Timed { ttl: 2, margin: 0, fast: 0, slow: 0 },
                workload: Workload::Nothing,
                ..faults(FENCED, Faults { wipe: 1, ..Faults::NONE })
            },
            0,
            &[violated(TokenOrder, 13)],
        ),
        scenario(
            "fact7-classic",
            "classic Redlock with accurate clocks and an atomic check and write: exclusion holds",
            Settings::CLASSIC,
            20_510,
            &[
                holds(MutualExclusion),
                holds(NoLostUpdate),
                holds(ReleaseSafety),
                holds(Orphan),
                holds(NoWakeUpLoop),
                holds(NoExpiredGrant),
                reached(AllWin),
                reached(Failure),
            ],
        ),
        scenario(
            "fact7-fenced",
            "the fenced protocol with accurate clocks: exclusion and token order both hold",
            FENCED,
            293_445,
            &[
                holds(MutualExclusion),
                holds(NoLostUpdate),
                holds(TokenOrder),
                holds(ReleaseSafety),
                holds(Orphan),
                holds(NoWakeUpLoop),
                holds(NoExpiredGrant),
                reached(AllWin),
                reached(Confirm),
            ],
        ),
        scenario(
            "fact8-drift-and-pause",
            "the fenced protocol with clock drift and a GC pause together: exclusion and token order hold",
            PAUSED,
            954_233,
            &[
                holds(MutualExclusion),
                holds(TokenOrder),
                holds(NoExpiredGrant),
                reached(AllWin),
                reached(Confirm),
            ],
        ),
        scenario(
            "fact8-small-margin",
            "the same with a margin below the drift: two holders",
            Settings { time: Time::Timed { ttl: 2, margin: 0, fast: 1, slow: 0 }, ..PAUSED },
            0,
            &[violated(MutualExclusion, 11)],
        )
        .excluded_by("steady-clocks"),
        scenario(
            "fact8-stopped-clock",
            "the same if the client's clock stops during the pause: two holders",
            faults(PAUSED, Faults { stop: 1, ..Faults::NONE }),
            0,
            &[violated(MutualExclusion, 12)],
        )
        .excluded_by("steady-clocks"),
        scenario(
            "fact8-both-drift",
            "the fenced protocol with fast nodes and slow clients, and a margin for both",
            drift(FENCED, 2, 1, 1),
            550_186,
            &[holds(MutualExclusion), holds(NoLostUpdate), holds(TokenOrder), reached(AllWin)],
        ),
    ]
}
