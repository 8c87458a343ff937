//! F1 to F6: tokens and fences that do not fence.

use super::{TOKENS, faults, guard, holds, reached, scenario, violated};
use crate::scenario::Scenario;
use crate::world::Property::{FenceRefuses, LockOrder, NoLostUpdate, TokenOrder};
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
        ),
        scenario(
            "f2-one-counter",
            "a counter on one node that reverts to an old copy: tokens repeat",
            Settings { nodes: 1, trusted: true, ..faults(TOKENS, Faults { rollback: 1, ..NONE }) },
            0,
            &[violated(TokenOrder, 7)],
        ),
        scenario(
            "f4-lost-counter",
            "a node loses its counter on restart and keeps voting: tokens repeat",
            Settings { rejoin: Rejoin::AsIfNew, ..faults(TOKENS, Faults { wipe: 1, ..NONE }) },
            0,
            &[violated(TokenOrder, 11)],
        ),
        scenario(
            "f4-lost-counter-repaired",
            "the wiped node does not vote: token order holds",
            Settings { abandon: true, ..faults(TOKENS, Faults { wipe: 1, ..NONE }) },
            775_633,
            &[holds(TokenOrder)],
        ),
        scenario(
            "f5-fence-on-writes",
            "old holder reads, newer one reads, old one writes: accepted, and overwritten",
            guard(Settings::BASIC, Guard::Writes),
            0,
            &[violated(NoLostUpdate, 16)],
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
