//! Errors and reports show each node's current state, and claim no more than the client knows.

use redfence::lock::report::{NodeAnswer, NodeError};
use redfence::lock::{LostReason, RunError};

use crate::live::clock::TestClock;
use crate::live::setup::{
    LONG_TTL, NAME, builder, locks, ms, print_measurement, wait_for_all_nodes, warm_up,
};
use crate::live::support::{
    Cluster, Options, Restart, SHORT_DEADLINE, Stopwatch, eventually, eventually_async, live,
};

#[live]
async fn a_node_that_did_not_reply_to_a_release_is_reported_as_silent() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    let guard = locks.try_acquire(NAME).await.expect("free");
    assert!(locks.inspect(NAME).await.expect("a name").iter().all(|node| node.answer.is_ok()));
    nodes[2].stop();
    let report = guard.release().await.report;
    let replies: Vec<_> = report.iter().map(|node| &node.answer).collect();
    assert_eq!(replies[..2], [&NodeAnswer::Released; 2], "{report}");
    let silent = matches!(replies[2], NodeAnswer::Silent | NodeAnswer::Failed(NodeError::NoAnswer(_)));
    assert!(silent, "{report}");
}

#[live]
async fn a_restarted_node_is_no_longer_reported_as_unreachable() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    nodes[1].kill();
    nodes[2].kill();
    let failed = locks.try_acquire(NAME).await.expect_err("no quorum");
    let unreachable = |answer: &NodeAnswer| matches!(answer, NodeAnswer::Failed(_));
    assert_eq!(failed.report().map(|report| report.count(unreachable)), Some(2), "{failed}");
    nodes[1].restart(Restart::KeepData);
    nodes[2].restart(Restart::KeepData);
    let stopwatch = Stopwatch::start();
    wait_for_all_nodes(&locks).await;
    print_measurement("told", "a node that is back counts after", stopwatch.elapsed());
}

#[live]
async fn a_run_that_lost_its_lock_names_the_unreachable_nodes() {
    let nodes = Cluster::start(3);
    let clock = TestClock::start();
    let locks = builder(nodes.urls()).extend_interval(ms(100)).clock(clock.clone()).build().expect("a lock");
    warm_up(&locks).await;
    let (nodes, clock) = (&nodes, &clock);
    let running = locks.run(NAME, |lease| async move {
        nodes[0].kill();
        nodes[1].kill();
        eventually(SHORT_DEADLINE, || lease.refusals().is_some()).await;
        clock.skip(LONG_TTL);
        tokio::time::sleep(LONG_TTL).await;
    });
    let error = running.await.expect_err("the lock is lost");
    let RunError::Lost { reason, report, .. } = &error else { panic!("{error}") };
    assert_eq!(*reason, LostReason::Expired);
    let unreachable = report.count(|answer| matches!(answer, NodeAnswer::Failed(_) | NodeAnswer::Silent));
    assert!(unreachable >= 2 && error.to_string().contains(&nodes[0].addr().to_string()), "{error}");
}

#[live]
async fn tls_to_a_plain_port_suggests_the_right_scheme() {
    let node = Options::new().start();
    let url = node.url().replace("redis://", "rediss://");
    let locks = builder([url]).allow_weak_quorum(true).node_timeout(ms(200)).build().expect("a lock");
    // A stall can end a wait before any handshake has timed out.
    eventually_async(SHORT_DEADLINE, async || {
        let error = locks.acquire_timeout(NAME, ms(1_000)).await.expect_err("no TLS there").to_string();
        let names_cause = error.contains("redis:// instead of rediss://") || error.contains("TLS failed");
        if names_cause { Ok(()) } else { Err(error) }
    })
    .await;
}
