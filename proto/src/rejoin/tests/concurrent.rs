//! Rejoins that overlap with others, or follow abandoned ones.

use super::*;
use crate::node::join;

const OTHER_EPOCH: u64 = 99;

/// Another run has claimed node 2, and this client gives way in pauses of 10 ms.
fn claimed() -> Cluster {
    let mut cluster = Cluster::holding(&[500, 500]);
    join(&mut cluster.nodes[2].state, Request::Claim { epoch: OTHER_EPOCH }, Mutants::NONE).unwrap();
    cluster.settings.plan.courtesy = Duration::from_millis(10);
    cluster
}

#[test]
fn a_run_takes_over_from_one_that_makes_no_progress() {
    let mut cluster = claimed();
    assert_admitted(cluster.run(), &[2]);
    assert_eq!((cluster.now, cluster.lock(2)), (Timestamp::from_millis(40), Some((A, 460))));
}

#[test]
fn a_run_gives_way_for_as_long_as_the_other_makes_progress() {
    let mut cluster = claimed();
    let outcome = cluster.run_with(|cluster, _, _| cluster.progress = cluster.now.as_micros().min(200_000));
    assert_admitted(outcome, &[2]);
    // Once the other copy has begun, the run probes every 40 ms, and takes over 240 ms after the last change.
    assert_eq!(cluster.now, Timestamp::from_millis(450));
}

#[test]
fn a_run_changes_nothing_if_the_other_completes() {
    let mut cluster = claimed();
    let mut done = Cluster::holding(&[500, 500]);
    done.run();
    let outcome = cluster.run_with(|cluster, _, _| {
        if cluster.now >= Timestamp::from_millis(20) {
            cluster.nodes.clone_from(&done.nodes);
        }
    });
    assert_eq!(outcome, JoinOutcome::NotNeeded);
    assert!((0..3).all(|node| cluster.only_probed(node)));
}

#[test]
fn a_rejoin_takes_over_at_once_from_its_own_claim_or_if_pauses_are_disabled() {
    let (mut own, mut without_pause) = (claimed(), claimed());
    own.settings.previous = OTHER_EPOCH;
    without_pause.settings.plan.courtesy = Duration::ZERO;
    for mut cluster in [own, without_pause] {
        assert_admitted(cluster.run(), &[2]);
        assert_eq!(cluster.now, Timestamp::ORIGIN);
    }
}

#[test]
fn a_run_whose_claim_is_taken_over_writes_and_admits_nothing() {
    let mut cluster = Cluster::holding(&[500, 500]);
    let outcome = cluster.run_with(|cluster, _, command| {
        if matches!(command, Command::Write { entries, .. } if !entries.is_empty()) {
            join(&mut cluster.nodes[2].state, Request::Claim { epoch: OTHER_EPOCH }, Mutants::NONE).unwrap();
        }
    });
    assert_eq!(outcome, JoinOutcome::Stopped { at: set(&[2]) });
    assert_eq!((cluster.epoch(2), cluster.lock(2)), (None, None));
}

#[test]
fn voters_in_different_epochs_are_raised_after_one_more_probe() {
    let mut cluster = claimed();
    cluster.run();
    let start = cluster.now;
    cluster.nodes[2].state.record.epoch = Some(OTHER_EPOCH);
    assert_admitted(cluster.run(), &[]);
    assert_eq!((cluster.all_in_one_epoch(), cluster.now.since(start)), (true, Duration::from_millis(10)));
}

#[test]
fn a_voter_that_refused_a_raise_does_not_trigger_another() {
    let mut cluster = Cluster::voting(5);
    cluster.nodes[4].state.record.epoch = Some(OTHER_EPOCH);
    cluster.settings.stragglers = set(&[4]);
    assert_eq!(cluster.run(), JoinOutcome::NotNeeded);
    assert!((0..5).all(|node| cluster.only_probed(node)));

    let mut beside_another = cluster.clone();
    beside_another.wipe(3);
    assert_admitted(beside_another.run(), &[3]);
    assert!(beside_another.all_in_one_epoch());

    cluster.wipe(4);
    assert_admitted(cluster.run(), &[4]);
}

#[test]
fn a_voter_that_refuses_its_raise_stops_no_rejoin_and_is_not_read() {
    let mut cluster = Cluster::holding(&[500, 0, 0, 0]);
    let outcome = cluster.run_with(|cluster, _, command| {
        let is_raise = matches!(command, Command::Join { request: Request::Raise { .. }, .. });
        cluster.down = set(if is_raise { &[3] } else { &[] });
    });
    assert_admitted(outcome, &[4]);
    assert_eq!((cluster.reads(3), cluster.lock(4)), (0, Some((A, 500))));
}
