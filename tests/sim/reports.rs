//! In an outage, an error distinguishes the silent nodes from those that respond.

use std::time::Duration;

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
