//! In an outage, an error distinguishes the silent nodes from those that respond.

use std::time::Duration;

use redfence::lock::ReleaseOutcome;
use redfence::lock::error::{AcquireError, ExtendError};
use redfence::lock::report::{NodeAnswer, Report};

use crate::harness::{Client, Harness};
use crate::world::Host;

const TTL: Duration = Duration::from_secs(60);

fn silence_two_nodes(harness: &mut Harness, client: &Client) {
    harness.run_for(TTL / 100);
    (1..3).for_each(|node| harness.world.hold(client.host, Host::Node(node)));
}

#[track_caller]
fn assert_only_the_first_responded(report: &Report) {
    let responded =
        report.iter().map(|node| !matches!(node.answer, NodeAnswer::Silent | NodeAnswer::Failed(_)));
    assert_eq!(responded.collect::<Vec<_>>(), [true, false, false], "{report}");
}

#[test]
fn a_failed_extension_does_not_report_earlier_replies() {
    let mut harness = Harness::new(3, 1);
    let client = harness.client(|builder| builder);
    let guard = harness.call(&client, async |caller| caller.locks.lock("r").ttl(TTL).await.unwrap());
    silence_two_nodes(&mut harness, &client);
    match harness.call(&client, async move |_| guard.extend(TTL).await) {
        Err(ExtendError::NoQuorum { report, .. }) => assert_only_the_first_responded(&report),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_portable_release_reports_a_missing_key_as_a_loss_only_before_the_deadline() {
    for (is_late, outcome) in [(false, ReleaseOutcome::NotHeld), (true, ReleaseOutcome::Unknown)] {
        let mut harness = Harness::new(3, 1);
        let client = harness.client(|builder| builder.ttl(TTL / 60).node_timeout(TTL / 15));
        harness.warm_up(&client, TTL / 60);
        let lease =
            harness.call(&client, async |caller| caller.locks.lock("r").acquire_portable().await.unwrap());
        harness.run_for(TTL / 600);
        (0..3).for_each(|node| harness.world.evict(node, Some("r"), false));
        (0..3).for_each(|node| harness.world.hold(client.host, Host::Node(node)));
        let release = client.start(async move |_| lease.release().await);
        harness.run_for(if is_late { TTL / 60 } else { TTL / 600 });
        (0..3).for_each(|node| harness.world.repair(client.host, Host::Node(node)));
        assert_eq!(harness.finish(&release).outcome, outcome);
    }
}

/// The command line counts the answers of a report, so they must not show a loss that the session has not found.
#[test]
fn a_repeated_release_that_finds_no_key_is_not_reported_as_a_refusal() {
    let mut harness = Harness::new(3, 1);
    let client = harness.client(|builder| builder);
    harness.warm_up(&client, TTL);
    let lease = harness
        .call(&client, async |caller| caller.locks.lock("r").ttl(TTL).acquire_portable().await.unwrap());
    harness.run_for(TTL / 1_000);
    harness.world.hold(client.host, Host::Node(2));
    let release = client.start(async move |_| lease.release().await);
    harness.world.step();
    // To the client, these nodes have executed the release and lost its reply.
    for node in 0..2 {
        harness.world.evict(node, Some("r"), false);
        harness.world.reset_connections(node);
    }
    let release = harness.finish(&release);
    let is_explained = |answer: &NodeAnswer| answer.to_string().contains("an earlier release was lost");
    assert_eq!(release.outcome, ReleaseOutcome::Unknown);
    assert_eq!(release.report.count(is_explained), 2, "{}", release.report);
}

#[test]
fn a_waiter_without_an_attempt_reports_the_replies_of_the_wait_list() {
    let mut harness = Harness::new(3, 2);
    let (holder, waiter) = (harness.client(|builder| builder), harness.client(|builder| builder));
    let guard = harness.call(&holder, async |caller| caller.locks.lock("r").ttl(TTL).await.unwrap());
    // After it has waited once, a client enters the wait list without an attempt.
    let waiting = waiter.start(async |caller| caller.locks.lock("r").await.unwrap().release().await);
    harness.run_for(TTL / 100);
    drop(guard);
    harness.finish(&waiting);
    silence_two_nodes(&mut harness, &waiter);
    match harness.call(&waiter, async |caller| caller.locks.lock("r").timeout(TTL / 400).await) {
        Err(AcquireError::NoQuorum { attempts: 0, report, .. }) => assert_only_the_first_responded(&report),
        other => panic!("{other:?}"),
    }
}
