//! The time after a bootstrap in which no new lock is granted.

use std::assert_matches;

use super::*;
use crate::rejoin::{Availability, RollCall, Subscribers};

fn quarantines(cluster: &Cluster) -> Vec<u64> {
    cluster.nodes.iter().map(|node| node.quarantine).collect()
}

/// Three nodes, bootstrapped again after two of them granted a lease of this TTL.
fn bootstrapped(ttl_ms: u64) -> Cluster {
    let mut cluster = Cluster::voting(3);
    cluster.grant(0, A, ttl_ms);
    cluster.grant(1, A, ttl_ms);
    cluster.restart_all();
    assert_matches!(cluster.run(), JoinOutcome::Started { .. });
    cluster
}

#[test]
fn nodes_that_never_granted_a_lock_have_no_quarantine() {
    let mut cluster = Cluster::voting(3);
    assert_eq!(quarantines(&cluster), [0; 3]);
    cluster.restart_all();
    cluster.run();
    assert_eq!(cluster.survey().availability(), Availability::Ready);
}

#[test]
fn a_quarantine_lasts_for_the_longest_ttl_up_to_the_cap() {
    assert_eq!(quarantines(&bootstrapped(2_000)), [2_000; 3]);
    assert_eq!(quarantines(&bootstrapped(90_000)), [DEFAULT_CAP.as_millis(); 3]);
}

#[test]
fn a_client_remembers_the_ttl_that_all_nodes_lost() {
    let mut cluster = Cluster::empty(3);
    cluster.settings.remembered = 700;
    assert_eq!(cluster.survey().availability(), Availability::Recovering(Duration::from_millis(700)));
    cluster.run();
    assert_eq!(quarantines(&cluster), [700; 3]);
}

#[test]
fn a_quarantine_refuses_new_locks_but_serves_holders() {
    let mut cluster = bootstrapped(2_000);
    cluster.nodes[2].state.expire();
    assert_eq!(cluster.grant(2, B, 9), Reply::NoVote);
    assert_matches!(cluster.perform(0, Operation::Renew { owner: A, ttl: ttl(9) }), Reply::Held { .. });
    assert_matches!(cluster.perform(2, Operation::Restore { owner: A, ttl: ttl(9) }), Reply::Vote(_));
}

#[test]
fn a_rejoin_copies_the_remaining_quarantine() {
    let mut cluster = bootstrapped(2_000);
    cluster.nodes[0].advance(1_500);
    cluster.nodes[1].advance(800);
    cluster.wipe(2);
    assert_admitted(cluster.run(), &[2]);
    assert_eq!(quarantines(&cluster), [500, 1_200, 1_200]);
}

#[test]
fn a_rejoin_starts_no_quarantine() {
    let mut cluster = Cluster::voting(3);
    cluster.grant(0, A, 2_000);
    cluster.wipe(2);
    assert_admitted(cluster.run(), &[2]);
    assert_eq!((quarantines(&cluster), cluster.now), (vec![0; 3], Timestamp::ORIGIN));
}

#[test]
fn the_next_rejoin_waits_out_the_quarantine_and_changes_nothing() {
    let mut cluster = bootstrapped(1_200);
    assert_eq!(cluster.survey().availability(), Availability::Recovering(Duration::from_millis(1_200)));
    assert_eq!((cluster.run(), cluster.now), (JoinOutcome::NotNeeded, Timestamp::from_millis(1_200)));
    assert!((0..3).all(|node| cluster.only_probed(node)));
    assert_matches!(cluster.grant(2, B, 9), Reply::Vote(_));
}

/// The milliseconds until empty nodes are claimed, if a roll call reaches a holder for this long.
fn wait_for_holder(holds_ms: u64, remembered: u64) -> u64 {
    let mut cluster = Cluster::empty(3);
    cluster.settings.remembered = remembered;
    let mut pump = Pump::<5>::new(cluster.settings.clone(), cluster.now);
    let mut waited = 0;
    loop {
        let holders = Subscribers::Counted(u64::from(waited < holds_ms));
        let mut roll_call = RollCall::default();
        roll_call.note(NodeId::new(0), &Response::Failed, holders);
        pump.rejoin.note_roll_call(roll_call);
        pump.exchange(|node, command| cluster.respond(node, command));
        if !matches!(pump.step, Step::Wait(_)) {
            return waited;
        }
        let is_reported = pump.rejoin.survey().availability() != Availability::Recovering(Duration::ZERO);
        assert_eq!(is_reported, waited >= 200);
        waited += pump.wake();
    }
}

#[test]
fn empty_nodes_wait_for_a_connected_holder_up_to_the_cap_unless_they_get_a_quarantine() {
    assert_eq!(wait_for_holder(0, 0), 0);
    assert_eq!(wait_for_holder(1, 0), 20);
    assert!((3_000..=3_500).contains(&wait_for_holder(3_000, 0)));
    assert_eq!(wait_for_holder(u64::MAX, 0), DEFAULT_CAP.as_millis());
    assert_eq!(wait_for_holder(u64::MAX, 700), 0);
}
