//! Five schedules in which one restart leads to two holders if a rule of the rejoin is missing.
//!
//! Each schedule is a scripted prefix, from which two searches start: one with the mutant that removes the
//! rule, and one with the shipped protocol. In all of them, a rival client acquires step by step.

use super::builders::{holds, reached, scenario, violated, with_mutant};
use super::joins::{ONE_JOINER, TWO_JOINERS};
use super::leases::{A, ALL_NODES, B, HELD, agent, begin, hand_over, wipe};
use crate::world::Move::{Do, Join, JoinUntilWrite, Serve};
use crate::world::Property::{AllWin, Ended, Finality, Joined, MutualExclusion, TokenOrder, Win};
use crate::world::scenario::{Expect, Scenario};
use crate::world::{Action, Faults, Move, Settings, Stateless};

const NONE: Faults = Faults::NONE;

/// The agent beside clients A and B.
const C: u8 = 2;

const RIVALS: Settings = Settings { clients: 2, ..HELD };

const EARLY_COPY: &[Move] = &[begin(A), Serve(A, &[0]), wipe(0)];

const LONGER_TTL: &[Move] = &[
    begin(A),
    Serve(A, ALL_NODES),
    agent(C, Stateless::Renew(4)),
    Serve(C, &[0]),
    wipe(0),
    Join(0),
    Do(Action::Die(A)),
];

const OLD_DUMP: &[Move] = &[
    begin(A),
    Serve(A, ALL_NODES),
    hand_over(),
    Do(Action::Save(1)),
    agent(C, Stateless::Break),
    Serve(C, &[1, 2]),
    Do(Action::GiveUp { client: C, node: 0 }),
    begin(B),
    Serve(B, &[1, 2]),
];

const LATE_DELETION: &[Move] = &[
    begin(A),
    Serve(A, &[0]),
    Do(Action::Restart(0)),
    JoinUntilWrite(0),
    Serve(A, &[1, 2]),
    Join(1),
    Do(Action::Extend(A)),
];

const SLOW_HEARTBEAT: &[Move] = &[
    begin(A),
    Serve(A, ALL_NODES),
    hand_over(),
    agent(C, Stateless::Renew(4)),
    Serve(C, &[0]),
    wipe(0),
    JoinUntilWrite(0),
];

/// One schedule, with and without its mutant.
struct Schedule {
    names: [&'static str; 2],
    shows: [&'static str; 2],
    mutant: &'static str,
    settings: Settings,
    /// The length of the shortest path to two holders.
    steps: usize,
    /// The expected state count without the mutant. `repaired` lists that search's further expectations.
    states: u64,
    repaired: &'static [Expect],
}

const SCHEDULES: [Schedule; 5] = [
    Schedule {
        names: ["r1-early-copy", "r1-early-copy-repaired"],
        shows: [
            "a rejoin copies while an acquisition that counts the lost grant can still win: two holders",
            "the copy follows the raise, so that acquisition is either copied or fails",
        ],
        mutant: "copy-before-raise",
        settings: Settings { prefix: EARLY_COPY, ..RIVALS },
        steps: 23,
        states: 895_719,
        repaired: const { &[holds(TokenOrder), reached(Joined), reached(Win)] },
    },
    Schedule {
        names: ["r2-longer-ttl", "r2-longer-ttl-repaired"],
        shows: [
            "another process extends a lease to a longer TTL across a rejoin, and the holder crashes: two holders",
            "an extension by owner value counts only voters of one epoch",
        ],
        mutant: "renewal-ignores-epoch",
        settings: Settings {
            clients: 3,
            agents: 1,
            prefix: LONGER_TTL,
            extended_ttl: 4,
            ticks: 2,
            faults: Faults { wipe: 1, renew: 1, crash: 1, ..NONE },
            ..HELD
        },
        steps: 39,
        states: 8_697,
        repaired: const { &[reached(Joined), reached(Win)] },
    },
    Schedule {
        names: ["r3-old-dump", "r3-old-dump-repaired"],
        shows: [
            "a break misses one node, and another loads an old dump: a heartbeat revives the lease beside the next holder",
            "a node without a vote executes no extension, and its rejoin copies the tombstone",
        ],
        mutant: "extension-without-vote",
        settings: Settings {
            clients: 3,
            agents: 1,
            portable: true,
            prefix: OLD_DUMP,
            atomic_reads: true,
            faults: Faults { rollback: 1, breaks: 1, renew: 1, loss: 1, ..NONE },
            ..HELD
        },
        steps: 25,
        states: 128_546,
        repaired: const { &[holds(Finality), reached(Ended), reached(Joined)] },
    },
    Schedule {
        names: ["r4-late-deletion", "r4-late-deletion-repaired"],
        shows: [
            "a slow rejoin deletes a key that another rejoin has copied since: two holders",
            "every write checks the claim of its run",
        ],
        mutant: "write-without-claim",
        settings: Settings {
            prefix: LATE_DELETION,
            joiners: TWO_JOINERS,
            extended_ttl: 4,
            ticks: 2,
            faults: Faults { restart: 1, extend: 1, ..NONE },
            ..RIVALS
        },
        steps: 55,
        states: 100_291,
        repaired: const { &[holds(TokenOrder), reached(Joined), reached(AllWin)] },
    },
    Schedule {
        names: ["r5-slow-heartbeat", "r5-slow-heartbeat-repaired"],
        shows: [
            "a heartbeat of a portable lease spans a rejoin, and promises a TTL that one node has: two holders",
            "a heartbeat that spans a rejoin fails",
        ],
        mutant: "renewal-ignores-epoch",
        settings: Settings {
            clients: 3,
            agents: 1,
            portable: true,
            prefix: SLOW_HEARTBEAT,
            joiners: ONE_JOINER,
            extended_ttl: 4,
            ticks: 2,
            faults: Faults { wipe: 1, renew: 1, ..NONE },
            ..HELD
        },
        steps: 39,
        states: 241_220,
        repaired: const { &[reached(Joined), reached(AllWin)] },
    },
];

pub(super) fn scenarios() -> Vec<Scenario> {
    let both = |Schedule { names, shows, mutant, settings, steps, states, repaired }| {
        [
            with_mutant(
                mutant,
                scenario(names[0], shows[0], settings, 0, &[violated(MutualExclusion, steps)]),
            ),
            scenario(names[1], shows[1], settings, states, &[&[holds(MutualExclusion)], repaired].concat()),
        ]
    };
    SCHEDULES.into_iter().flat_map(both).collect()
}
