//! The wait list, decided by stateright. `docs/reference/search-bounds.md` lists these searches.

use redfence_model::waitlist::Fault::{self, Cancel, Expiry, Kill, LostList, LostNotice, Pause};
use redfence_model::waitlist::Start::{self, Free, Held, ThreeHeads};
use redfence_model::waitlist::Timing::{self, AnyRequestOrder, Delays};
use redfence_model::waitlist::{Mutant, Protection, WaitlistModel};
use stateright::{Checker, HasDiscoveries, Model};

const ANY_FAULT: &[Fault] = &[LostNotice, Kill, Pause, Cancel, LostList, Expiry];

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
    let (protection, base) = (Protection::WhileOnQuorum, strict(start, rounds, Delays(0)));
    WaitlistModel { faults, fault_budget, protection, overtakes_per_fault: 2, ..base }
}

#[track_caller]
fn holds(model: WaitlistModel, states: usize) {
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    checker.assert_properties();
    assert_eq!(checker.unique_state_count(), states, "{model:?}");
}

#[track_caller]
fn violates(model: WaitlistModel, property: &'static str) {
    let checker = model.checker().finish_when(HasDiscoveries::AnyOf([property].into()));
    assert!(checker.spawn_bfs().join().discovery(property).is_some(), "{model:?}");
}

#[test]
fn two_clients_are_served_in_order() {
    holds(strict(Free, [2, 2, 0], Delays(0)), 13_679);
    holds(strict(Free, [1, 1, 0], Delays(2)), 717_786);
}

#[test]
fn three_clients_are_served_in_order() {
    holds(strict(Held, [1, 1, 1], Delays(0)), 111_915);
    holds(strict(Held, [0, 1, 1], Delays(1)), 226_054);
}

#[test]
fn three_different_heads_converge() {
    holds(strict(ThreeHeads, [1, 0, 0], Delays(1)), 377_227);
    holds(faulty(ThreeHeads, [0, 0, 0], ANY_FAULT, 1), 275_990);
}

#[test]
fn no_fault_stops_progress() {
    holds(faulty(Held, [0, 1, 1], ANY_FAULT, 1), 204_839);
    holds(faulty(Held, [1, 1, 0], ANY_FAULT, 2), 625_572);
}

#[test]
fn an_expiry_lets_two_later_acquisitions_pass_and_no_more() {
    let model = faulty(Held, [0, 3, 1], &[Expiry], 1);
    holds(model, 160_360);
    violates(WaitlistModel { overtakes_per_fault: 1, ..model }, "bounded-overtaking");
}

#[test]
fn clients_that_are_denied_the_lists_are_served() {
    holds(WaitlistModel { denied: [false, true, false], ..faulty(Held, [1, 1, 0], ANY_FAULT, 1) }, 22_444);
    holds(WaitlistModel { denied: [true; 3], ..faulty(Held, [0, 1, 1], ANY_FAULT, 1) }, 125_767);
}

/// The subscription alone suffices, until a release is lost.
#[test]
fn a_release_wakes_a_client_without_the_lists() {
    let unordered = |model| WaitlistModel { denied: [true; 3], mutant: Some(Mutant::NoPolling), ..model };
    holds(unordered(strict(Held, [0, 1, 0], Delays(0))), 185);
    violates(unordered(faulty(Held, [0, 1, 0], &[LostNotice], 2)), "progress");
}

/// A grant removes the ticket from that node, so a later client can draw the same ticket.
#[test]
fn a_slow_attempt_can_cost_a_waiter_its_place() {
    violates(strict(Free, [1, 1, 0], AnyRequestOrder), "bounded-overtaking");
}

#[test]
fn a_paused_waiter_loses_its_place() {
    let model = faulty(Held, [3, 1, 0], &[Pause], 1);
    violates(WaitlistModel { protection: Protection::UntilServed, ..model }, "bounded-overtaking");
}

#[test]
fn each_wrong_rule_is_caught() {
    let two = |timing| strict(Held, [1, 1, 0], timing);
    for (mutant, model, property) in [
        (Mutant::NoGate, two(Delays(0)), "bounded-overtaking"),
        (Mutant::FreshTicket, strict(Held, [0, 1, 1], Delays(0)), "bounded-overtaking"),
        (Mutant::NoPolling, faulty(Held, [1, 1, 0], &[Expiry], 1), "progress"),
        (Mutant::TurnIsLock, strict(Free, [1, 1, 0], AnyRequestOrder), "mutual-exclusion"),
        (Mutant::StaysWhereRefused, two(Delays(1)), "no-entry-left"),
        (Mutant::StaysWhereOvertaken, two(Delays(1)), "no-entry-left"),
    ] {
        violates(WaitlistModel { mutant: Some(mutant), ..model }, property);
    }
}

#[test]
#[ignore = "long"]
fn in_any_order_a_ticket_on_a_quorum_is_not_overtaken() {
    let model = strict(Free, [1, 1, 0], AnyRequestOrder);
    holds(WaitlistModel { protection: Protection::WhileOnQuorum, ..model }, 4_189_353);
}

#[test]
#[ignore = "long"]
fn any_fault_lets_at_most_two_later_acquisitions_pass() {
    holds(faulty(Held, [0, 3, 1], ANY_FAULT, 1), 799_387);
    holds(faulty(Held, [3, 1, 0], ANY_FAULT, 1), 478_674);
}

#[test]
#[ignore = "long"]
fn a_fault_with_a_delay_does_not_stop_progress() {
    holds(WaitlistModel { timing: Delays(1), ..faulty(Held, [1, 1, 0], ANY_FAULT, 1) }, 2_646_940);
}
