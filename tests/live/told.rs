//! Errors and reports tell what is known now: not what was known before, and no more than that.

use redfence::lock::report::{NodeAnswer, NodeError};
use redfence::lock::{LostReason, RunError};

use crate::live::clock::TestClock;
use crate::live::setup::{LONG, NAME, SOON, builder, locks, measured, ms, reach_all, warm};
use crate::live::support::{Cluster, Live, Options, Restart, Stopwatch, eventually, live_tests};

pub(crate) fn tests() -> Vec<Live> {
    live_tests![
        current_thread:
            a_node_that_never_answered_a_release_is_silent_and_has_not_granted,
            a_node_that_is_back_is_not_called_unreachable,
            work_that_was_stopped_tells_which_nodes_were_away,
            tls_to_a_plain_port_says_what_to_write
    ]
}

async fn a_node_that_never_answered_a_release_is_silent_and_has_not_granted() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm(&locks).await;
    let guard = locks.try_acquire(NAME).await.expect("free");
    assert!(locks.inspect(NAME).await.expect("a name").iter().all(|node| node.answer.is_ok()));
    nodes[2].stop();
    let report = guard.release().await.report;
    let said: Vec<_> = report.iter().map(|node| &node.answer).collect();
    assert_eq!(said[..2], [&NodeAnswer::Released; 2], "{report}");
    let silent = matches!(said[2], NodeAnswer::Silent | NodeAnswer::Failed(NodeError::NoAnswer(_)));
    assert!(silent, "{report}");
}

async fn a_node_that_is_back_is_not_called_unreachable() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm(&locks).await;
    nodes[1].kill();
    nodes[2].kill();
    let failed = locks.try_acquire(NAME).await.expect_err("no quorum");
    let away = |answer: &NodeAnswer| matches!(answer, NodeAnswer::Failed(_));
    assert_eq!(failed.report().map(|report| report.count(away)), Some(2), "{failed}");
    nodes[1].restart(Restart::KeepData);
    nodes[2].restart(Restart::KeepData);
    let watch = Stopwatch::start();
    reach_all(&locks).await;
    measured("told", "a node that is back counts after", watch.elapsed());
}

async fn work_that_was_stopped_tells_which_nodes_were_away() {
    let nodes = Cluster::start(3);
    let clock = TestClock::start();
    let locks = builder(nodes.urls()).extend_interval(ms(100)).clock(clock.clone()).build().expect("a lock");
    warm(&locks).await;
    let (nodes, clock) = (&nodes, &clock);
    let ended = locks.run(NAME, |lease| async move {
        nodes[0].kill();
        nodes[1].kill();
        eventually(SOON, || lease.refusals().is_some()).await;
        clock.skip(LONG);
        tokio::time::sleep(LONG).await;
    });
    let error = ended.await.expect_err("the lock is lost");
    let RunError::Lost { reason, report, .. } = &error else { panic!("{error}") };
    assert_eq!(*reason, LostReason::Expired);
    let away = report.count(|answer| matches!(answer, NodeAnswer::Failed(_) | NodeAnswer::Silent));
    assert!(away >= 2 && error.to_string().contains(&nodes[0].addr().to_string()), "{error}");
}

async fn tls_to_a_plain_port_says_what_to_write() {
    let node = Options::new().in_memory().start();
    let url = node.url().replace("redis://", "rediss://");
    let locks = builder([url]).allow_weak_quorum(true).node_timeout(ms(200)).build().expect("a lock");
    // A stall can end a wait before any handshake has timed out.
    let watch = Stopwatch::start();
    loop {
        let error = locks.acquire_timeout(NAME, ms(1_000)).await.expect_err("no TLS there").to_string();
        if error.contains("redis:// instead of rediss://") || error.contains("TLS failed") {
            break;
        }
        assert!(watch.elapsed() < SOON, "{error}");
    }
}
