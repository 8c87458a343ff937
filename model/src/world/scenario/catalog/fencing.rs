//! F1 to F6: fencing designs that fail.

use super::builders::{
    FENCED, PAUSE_FROM_UNEQUAL_COUNTERS, TOKENS_ONLY, expect, faults, guard, holds, long, reached, scenario,
    violated, with_counters,
};
use crate::world::Property::{
    AllWin, Confirm, FenceRefuses, LockOrder, MutualExclusion, NoLostUpdate, TokenOrder,
};
use crate::world::scenario::{Scenario, Verdict};
use crate::world::{Faults, Guard, Hint, Reduction, Rejoin, Settings};

const NONE: Faults = Faults::NONE;

pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        scenario(
            "f1-no-token",
            "no token is checked at all: the stale write reaches the resource",
            guard(Settings::BASIC, Guard::Open),
            0,
            &[violated(NoLostUpdate, 16)],
        )
        .excluded_by("protected-writes"),
        scenario(
            "f2-one-counter",
            "a counter on one node that reverts to an old copy: tokens repeat",
            Settings { nodes: 1, trusted: true, ..faults(TOKENS_ONLY, Faults { rollback: 1, ..NONE }) },
            0,
            &[violated(TokenOrder, 7)],
        )
        .excluded_by("detected-restarts"),
        long(scenario(
            "f3-no-write-back-behind-repaired",
            "from counters 3,0,0, the largest is written back to a quorum: token order holds",
            Settings { hint: Hint::None, ..with_counters(TOKENS_ONLY, [3, 0, 0, 0, 0]) },
            2_894_495,
            &[holds(TokenOrder), reached(AllWin)],
        )),
        scenario(
            "f3-no-write-back-pause-repaired",
            "the question `--fault pause` from counters 2,0,0: all three properties hold",
            PAUSE_FROM_UNEQUAL_COUNTERS,
            1_328,
            &[holds(MutualExclusion), holds(TokenOrder), holds(NoLostUpdate), reached(Confirm)],
        ),
        scenario(
            "f4-lost-counter",
            "a node loses its counter on restart and keeps voting: tokens repeat",
            Settings { rejoin: Rejoin::AsIfNew, ..faults(TOKENS_ONLY, Faults { wipe: 1, ..NONE }) },
            0,
            &[violated(TokenOrder, 11)],
        ),
        scenario(
            "f4-lost-counter-repaired",
            "the wiped node does not vote: token order holds",
            Settings { abandon: true, ..faults(TOKENS_ONLY, Faults { wipe: 1, ..NONE }) },
            775_633,
            &[holds(TokenOrder)],
        ),
        scenario(
            "f5-fence-on-writes",
            "old holder reads, newer one reads, old one writes: accepted, and overwritten",
            guard(Settings::BASIC, Guard::Writes),
            0,
            &[violated(NoLostUpdate, 16)],
        )
        .excluded_by("protected-writes"),
        long(
            scenario(
                "f5-fence-on-writes-paused",
                "a fence on writes only: a paused holder writes between the next holder's read and write",
                guard(faults(FENCED, Faults { pause: 1, ..NONE }), Guard::Writes),
                0,
                &[expect(NoLostUpdate, Verdict::Violated, None)],
            )
            .excluded_by("protected-writes"),
        ),
        scenario(
            "f6-claim-without-order",
            "compare-and-set by a random value: no update is lost, but an older holder can come last",
            Settings {
                reduction: Reduction::LoseReleases,
                abandon: false,
                hint: Hint::None,
                ..guard(Settings::BASIC, Guard::Claim)
            },
            538_346,
            &[holds(NoLostUpdate), violated(LockOrder, 15), reached(FenceRefuses)],
        ),
    ]
}
