//! Variants of the token protocol, with no clock at all.

use super::builders::{PARTIAL_ORDER, faults, holds, long, reached, scenario, violated, with_counters};
use crate::world::Property::{AllWin, Confirm, SecondWin, TakeoverOrder, TokenOrder};
use crate::world::scenario::Scenario;
use crate::world::{Faults, Hint, Owners, Rejoin, Settings, UNLIMITED};

const NONE: Faults = Faults::NONE;
const UNEQUAL_COUNTERS: [u8; 5] = [2, 0, 0, 0, 0];
const DISTINCT_COUNTERS: [u8; 5] = [3, 1, 0, 0, 0];
const NO_HINT: Settings = Settings { hint: Hint::None, ..PARTIAL_ORDER };

pub(super) fn scenarios() -> Vec<Scenario> {
    [counters_and_nodes(), hints_and_repeats(), takeovers(), lost_data()].concat()
}

fn counters_and_nodes() -> Vec<Scenario> {
    let safe = |name, states, shows, settings| {
        scenario(
            name,
            shows,
            settings,
            states,
            &[holds(TokenOrder), reached(AllWin), reached(SecondWin), reached(Confirm)],
        )
    };
    vec![
        safe(
            "v2-numbers-apart",
            211_719,
            "counters differ initially: one confirm round reconciles them",
            with_counters(PARTIAL_ORDER, UNEQUAL_COUNTERS),
        ),
        long(safe(
            "v2-numbers-all-apart",
            533_971,
            "the same from counters 3,1,0",
            with_counters(PARTIAL_ORDER, DISTINCT_COUNTERS),
        )),
        long(safe(
            "v2-four-nodes",
            2_048_783,
            "an even number of nodes: the quorum is three of four",
            Settings { nodes: 4, ..NO_HINT },
        )),
        safe(
            "v2-two-nodes",
            558,
            "two nodes: the quorum is both",
            Settings { nodes: 2, abandon: true, ..with_counters(PARTIAL_ORDER, UNEQUAL_COUNTERS) },
        ),
    ]
}

fn hints_and_repeats() -> Vec<Scenario> {
    vec![
        long(scenario(
            "v3-any-hint",
            "hints are advisory: any value is safe",
            Settings { hint: Hint::Any(3), ..with_counters(PARTIAL_ORDER, UNEQUAL_COUNTERS) },
            545_616,
            &[holds(TokenOrder), reached(AllWin), reached(SecondWin)],
        )),
        scenario(
            "v2-repeated-request",
            "a grant or a confirm is duplicated, and executed again at any later time",
            faults(NO_HINT, Faults { repeat: 1, ..NONE }),
            353_721,
            &[holds(TokenOrder), reached(AllWin), reached(SecondWin)],
        ),
        long(scenario(
            "v2-lossy-numbers-apart",
            "any number of losses and late arrivals, with differing counters",
            faults(with_counters(NO_HINT, UNEQUAL_COUNTERS), Faults { loss: UNLIMITED, ..NONE }),
            6_377_729,
            &[holds(TokenOrder), reached(AllWin), reached(SecondWin)],
        )),
    ]
}

/// Scenarios for the `takeover-order` property.
fn takeovers() -> Vec<Scenario> {
    let with_takeovers = Settings { takeovers: true, ..NO_HINT };
    let two_attempts = Settings { attempts: 2, ..with_takeovers };
    let safe = |name, states, shows, settings| {
        scenario(name, shows, settings, states, &[holds(TakeoverOrder), reached(AllWin), reached(SecondWin)])
    };
    vec![
        safe(
            "v7-takeover",
            8_694,
            "a client that took over from another at every node they share has the larger token",
            with_takeovers,
        ),
        safe(
            "v7-takeover-apart",
            212_852,
            "the same from counters 2,0,0",
            with_counters(with_takeovers, UNEQUAL_COUNTERS),
        ),
        safe(
            "v7-takeover-two-attempts",
            215,
            "two attempts of one client",
            Settings { clients: 1, ..two_attempts },
        ),
        scenario(
            "v7-owner-reused",
            "one owner value for all attempts of a client: its new attempt wins with its old key",
            Settings { owners: Owners::PerClient, ..two_attempts },
            0,
            &[violated(TakeoverOrder, 11)],
        ),
    ]
}

fn lost_data() -> Vec<Scenario> {
    let wipe = Faults { wipe: 1, ..NONE };
    vec![
        scenario(
            "v4a-wiped-node-votes",
            "a wiped node votes as if new, from counters 2,0,0",
            Settings { rejoin: Rejoin::AsIfNew, ..faults(with_counters(NO_HINT, UNEQUAL_COUNTERS), wipe) },
            0,
            &[violated(TokenOrder, 11)],
        ),
        scenario(
            "v4c-reset-above-counters",
            "a wiped node resumes above every earlier counter, as from a clock that is ahead of them",
            Settings { rejoin: Rejoin::AboveCounters, ..faults(NO_HINT, wipe) },
            454_479,
            &[holds(TokenOrder), reached(AllWin), reached(SecondWin)],
        ),
        scenario(
            "v4c-reset-above-tokens",
            "a wiped node resumes above every issued token only: tokens repeat",
            Settings { rejoin: Rejoin::AboveTokens, ..faults(NO_HINT, wipe) },
            0,
            &[violated(TokenOrder, 9)],
        ),
        scenario(
            "v4b-empty-node-never-votes",
            "a wiped node stays non-voting",
            faults(NO_HINT, wipe),
            51_726,
            &[holds(TokenOrder), reached(AllWin), reached(SecondWin)],
        ),
        scenario(
            "v4b-two-empty-nodes",
            "the same with two wipes",
            faults(NO_HINT, Faults { wipe: 2, ..NONE }),
            168_872,
            &[holds(TokenOrder), reached(AllWin), reached(SecondWin)],
        ),
        long(scenario(
            "v6-old-copy",
            "a node restarts with older data: the restart is detected, and it does not vote",
            faults(NO_HINT, Faults { rollback: 1, ..NONE }),
            3_351_988,
            &[holds(TokenOrder), reached(AllWin), reached(SecondWin)],
        )),
        scenario(
            "v6-old-copy-trusted",
            "the same where restarts are trusted: the node votes, and a token repeats",
            Settings { trusted: true, ..faults(NO_HINT, Faults { rollback: 1, ..NONE }) },
            0,
            &[violated(TokenOrder, 9)],
        )
        .excluded_by("detected-restarts"),
    ]
}
