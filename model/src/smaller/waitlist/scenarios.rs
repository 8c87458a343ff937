//! Scenarios of the wait list.

use crate::checker::described::adapt;
use crate::checker::entry::{Entry, Model, mutant_assumption};
use crate::checker::finding::Finding;
use crate::smaller::waitlist::Fault::{self, Cancel, Expiry, Kill, LostList, LostNotice, Pause};
use crate::smaller::waitlist::Start::{self, Free, Held, ThreeHeads};
use crate::smaller::waitlist::Timing::{self, AnyRequestOrder, Delays};
use crate::smaller::waitlist::{Mutant, Protection, WaitlistModel};
use crate::world::scenario::Size;

const WAITLIST: Model = Model {
    name: "wait-list",
    title: "Wait list",
    about: "Up to three clients wait for a lock on three nodes.",
};

const ANY_FAULT: &[Fault] = &[LostNotice, Kill, Pause, Cancel, LostList, Expiry];
const OVERTAKING: &str = "bounded-overtaking";

/// No fault, and no overtaking at all.
fn strict(start: Start, rounds: [u8; 3], timing: Timing) -> WaitlistModel {
    WaitlistModel {
        start,
        rounds,
        denied: [false; 3],
        timing,
        faults: &[],
        fault_budget: 0,
        protection: Protection::UntilServed,
        overtakes_per_fault: 0,
        mutant: None,
    }
}

fn faulty(start: Start, rounds: [u8; 3], faults: &'static [Fault], fault_budget: u8) -> WaitlistModel {
    let protection = Protection::WhileOnQuorum;
    let base = strict(start, rounds, Delays(0));
    WaitlistModel { faults, fault_budget, protection, overtakes_per_fault: 2, ..base }
}

/// Denies all clients access to the wait lists, and disables their timers.
fn unordered(model: WaitlistModel) -> WaitlistModel {
    WaitlistModel { denied: [true; 3], mutant: Some(Mutant::NoPolling), ..model }
}

pub(crate) fn entries() -> Vec<Entry> {
    [guarantees(), long(), limits(), mutants()].concat()
}

fn guarantees() -> Vec<Entry> {
    vec![
        holds(("wait-two", "two clients are served in order"), strict(Free, [2, 2, 0], Delays(0)), 13_679),
        holds(
            ("wait-two-delayed", "the same with delayed messages"),
            strict(Free, [1, 1, 0], Delays(2)),
            717_786,
        ),
        holds(
            ("wait-three", "three clients are served in order"),
            strict(Held, [1, 1, 1], Delays(0)),
            111_915,
        ),
        holds(
            ("wait-three-delayed", "the same with delayed messages"),
            strict(Held, [0, 1, 1], Delays(1)),
            226_054,
        ),
        holds(
            ("wait-three-heads", "each node gives the turn to another waiter, and all are served"),
            strict(ThreeHeads, [1, 0, 0], Delays(1)),
            377_227,
        ),
        holds(
            ("wait-three-heads-fault", "the same with any fault"),
            faulty(ThreeHeads, [0; 3], ANY_FAULT, 1),
            275_990,
        ),
        holds(("wait-fault", "no fault stops progress"), faulty(Held, [0, 1, 1], ANY_FAULT, 1), 204_839),
        holds(
            ("wait-two-faults", "no two faults stop progress"),
            faulty(Held, [1, 1, 0], ANY_FAULT, 2),
            625_572,
        ),
        holds(
            ("wait-expiry", "an expiry lets at most two later acquisitions pass"),
            faulty(Held, [0, 3, 1], &[Expiry], 1),
            160_360,
        ),
        holds(
            ("wait-early-hint", "an attempt that precedes the nodes' notice changes no order"),
            WaitlistModel { overtakes_per_fault: 0, ..faulty(Held, [0, 1, 1], &[Fault::EarlyHint], 1) },
            85_087,
        ),
        holds(
            ("wait-one-denied", "a client that is denied the lists is served"),
            WaitlistModel { denied: [false, true, false], ..faulty(Held, [1, 1, 0], ANY_FAULT, 1) },
            22_444,
        ),
        holds(
            ("wait-all-denied", "clients are served although all are denied the lists"),
            WaitlistModel { denied: [true; 3], ..faulty(Held, [0, 1, 1], ANY_FAULT, 1) },
            125_767,
        ),
        holds(
            ("wait-notice-only", "a release wakes a client that has neither the lists nor timers"),
            unordered(strict(Held, [0, 1, 0], Delays(0))),
            185,
        ),
    ]
}

fn long() -> Vec<Entry> {
    let entries = [
        holds(
            ("wait-any-order", "in any order of requests, a ticket on a quorum is not overtaken"),
            WaitlistModel {
                protection: Protection::WhileOnQuorum,
                ..strict(Free, [1, 1, 0], AnyRequestOrder)
            },
            4_189_353,
        ),
        holds(
            ("wait-eager-rival", "any fault lets at most two later acquisitions pass"),
            faulty(Held, [0, 3, 1], ANY_FAULT, 1),
            799_387,
        ),
        holds(
            ("wait-eager-holder", "the same if the holder makes them"),
            faulty(Held, [3, 1, 0], ANY_FAULT, 1),
            478_674,
        ),
        holds(
            ("wait-fault-delayed", "a fault with a delay does not stop progress"),
            WaitlistModel { timing: Delays(1), ..faulty(Held, [1, 1, 0], ANY_FAULT, 1) },
            2_646_940,
        ),
    ];
    entries.into_iter().map(|entry| Entry { size: Size::Full, ..entry }).collect()
}

fn limits() -> Vec<Entry> {
    vec![
        violates(
            ("wait-expiry-bound", "an expiry can let two later acquisitions pass: the bound is tight"),
            WaitlistModel { overtakes_per_fault: 1, ..faulty(Held, [0, 3, 1], &[Expiry], 1) },
            OVERTAKING,
        )
        .excluded_by("undisturbed-waiters"),
        violates(
            ("wait-notice-lost", "without timers, lost notices leave a client waiting"),
            unordered(faulty(Held, [0, 1, 0], &[LostNotice], 2)),
            "progress",
        ),
        violates(
            (
                "wait-slow-attempt",
                "a grant removes the ticket from its node, so a slow attempt can lose its place",
            ),
            strict(Free, [1, 1, 0], AnyRequestOrder),
            OVERTAKING,
        )
        .excluded_by("undisturbed-waiters"),
        violates(
            ("wait-paused", "a paused waiter loses its place"),
            WaitlistModel { protection: Protection::UntilServed, ..faulty(Held, [3, 1, 0], &[Pause], 1) },
            OVERTAKING,
        )
        .excluded_by("undisturbed-waiters"),
    ]
}

fn mutants() -> Vec<Entry> {
    let two = |timing| strict(Held, [1, 1, 0], timing);
    let with_mutant = |title, mutant, model: WaitlistModel, property| {
        violates(title, WaitlistModel { mutant: Some(mutant), ..model }, property)
    };
    vec![
        with_mutant(
            ("wait-no-gate", "a node grants during another waiter's turn"),
            Mutant::NoGate,
            two(Delays(0)),
            OVERTAKING,
        ),
        with_mutant(
            ("wait-fresh-ticket", "a waiter takes a new ticket whenever it polls"),
            Mutant::FreshTicket,
            strict(Held, [0, 1, 1], Delays(0)),
            OVERTAKING,
        ),
        with_mutant(
            ("wait-no-polling", "a waiter relies on notices alone"),
            Mutant::NoPolling,
            faulty(Held, [1, 1, 0], &[Expiry], 1),
            "progress",
        ),
        with_mutant(
            ("wait-turn-is-lock", "the turn on a quorum counts as the lock"),
            Mutant::TurnIsLock,
            strict(Free, [1, 1, 0], AnyRequestOrder),
            "mutual-exclusion",
        ),
        with_mutant(
            ("wait-stays-where-refused", "a winner does not leave the nodes that refused it"),
            Mutant::StaysWhereRefused,
            two(Delays(1)),
            "no-entry-left",
        ),
        with_mutant(
            (
                "wait-stays-where-overtaken",
                "a winner does not leave the nodes where its attempt overtook a poll",
            ),
            Mutant::StaysWhereOvertaken,
            two(Delays(1)),
            "no-entry-left",
        ),
    ]
}

fn holds(title: (&'static str, &'static str), model: WaitlistModel, states: u64) -> Entry {
    entry(title, model, None).with_states(states)
}

fn violates(title: (&'static str, &'static str), model: WaitlistModel, property: &'static str) -> Entry {
    entry(title, model, Some(property))
}

fn entry(title: (&'static str, &'static str), model: WaitlistModel, violated: Option<&'static str>) -> Entry {
    let system = adapt(model, |_, action, _| action.to_string());
    let expect = violated
        .map_or_else(|| system.expect_satisfied(), |property| vec![Finding::violated(property, None)]);
    let start = match model.start {
        Free => "the lock is free",
        Held => "A holds the lock",
        ThreeHeads => "each client has the turn at one node",
    };
    let timing = match model.timing {
        AnyRequestOrder => "any order of requests".into(),
        Delays(count) => format!("delays: {count}"),
    };
    let WaitlistModel { rounds, fault_budget, mutant, .. } = model;
    let assumptions_text = format!(
        "{start}; further acquisitions {rounds:?}; {timing}; faults: {fault_budget}{}",
        mutant_assumption(mutant)
    );
    Entry::new(WAITLIST, title, assumptions_text, system, expect)
}
