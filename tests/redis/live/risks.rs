//! The log warns of nodes that void a guarantee, and is silent about healthy ones.

use std::assert_matches;

use redfence::{AcquireError, DistributedLock, Mode};

use crate::live::clock::TestClock;
use crate::live::setup::{LONG_TTL, builder, diskless, locks, trust_restarts, wait_for_all_nodes, warm_up};
use crate::live::support::{Cluster, Options, Restart, SHORT_DEADLINE, eventually, live, log};

/// Skips to the client's next check of the nodes. The skip also makes their clocks look slow.
async fn check_again(locks: &DistributedLock, clock: &TestClock) {
    clock.skip(LONG_TTL);
    wait_for_all_nodes(locks).await;
    assert!(locks.drain(SHORT_DEADLINE).await);
}

#[live]
async fn each_risk_is_logged_once_per_node() {
    let nodes = Cluster::start(3);
    nodes[0].ask::<()>(&["CONFIG", "SET", "appendonly", "no"]);
    nodes[1].ask::<()>(&["CONFIG", "SET", "appendfsync", "everysec"]);
    let _replica =
        Options::new().config("replicaof", &format!("127.0.0.1 {}", nodes[1].addr().port())).start();
    eventually(SHORT_DEADLINE, || nodes[1].ask::<String>(&["INFO"]).contains("connected_slaves:1")).await;
    trust_restarts(&nodes).await;

    let ((lines, _log_guard), clock) = (log::listen(), TestClock::start());
    let checks = ["replicas", "trusted-restarts", "clock-rate"];
    let warning_counts = || checks.map(|check| lines.of(&format!("check={check:?}")));
    let locks = builder(nodes.urls()).clock(clock.clone()).build().expect("a lock");
    warm_up(&locks).await;
    assert_eq!((warning_counts(), lines.warnings()), ([1, 2, 0], 3), "{lines:?}");
    for _ in 0..2 {
        check_again(&locks, &clock).await;
        assert_eq!(warning_counts(), [1, 2, 3], "{lines:?}");
    }
    warm_up(&builder(nodes.urls()).mode(Mode::Classic).build().expect("a lock")).await;
    assert_eq!(warning_counts(), [2, 2, 3], "{lines:?}");
}

#[live]
async fn evicting_nodes_grant_nothing_until_they_are_corrected() {
    for mode in [Mode::Fenced, Mode::Classic] {
        let nodes =
            Cluster::with(3, &Options::new().maxmemory_policy("volatile-lru").config("maxmemory", "1gb"));
        let clock = TestClock::start();
        let locks = builder(nodes.urls()).mode(mode).clock(clock.clone()).build().expect("a lock");
        let refused = locks.acquire_timeout("lock", SHORT_DEADLINE).await.expect_err("every node evicts");
        assert_matches!(refused, AcquireError::Unusable { .. });
        assert!(refused.to_string().contains("noeviction"), "{refused}");
        assert!(locks.drain(SHORT_DEADLINE).await && !nodes.exists_anywhere("lock"));

        let trusted = nodes.iter().map(|node| format!("{}?trust_settings=yes", node.url()));
        warm_up(&builder(trusted).mode(mode).build().expect("a lock")).await;

        nodes.each(|node| node.ask::<()>(&["CONFIG", "SET", "maxmemory", "0"]));
        clock.skip(LONG_TTL);
        warm_up(&locks).await;
    }
}

#[live]
async fn a_denied_check_is_not_repeated() {
    let nodes = Cluster::with(3, &Options::new().user("app on >secret ~* &* +@all -config"));
    trust_restarts(&nodes).await;
    let (_log_guard, clock) = (log::listen(), TestClock::start());
    let urls = nodes.iter().map(|node| node.url_as("app", "secret"));
    let locks = builder(urls).clock(clock.clone()).build().expect("a lock");
    warm_up(&locks).await;
    check_again(&locks, &clock).await;
    let errors: String = nodes[0].ask(&["INFO", "errorstats"]);
    assert!(errors.lines().any(|line| line == "errorstat_NOPERM:count=1"), "{errors}");
}

#[live]
async fn only_an_empty_server_that_takes_a_seat_is_a_warning() {
    let (nodes, (lines, _log_guard)) = (diskless(3), log::listen());
    warm_up(&locks(&nodes)).await;
    nodes[0].keep_snapshot();
    for (restart, warnings) in [(Restart::Snapshot, 0), (Restart::Empty, 1)] {
        nodes[0].restart(restart);
        locks(&nodes).admin().join(|_| {}).await.expect("Redis nodes");
        assert!(nodes[0].votes());
        assert_eq!([lines.warnings(), lines.of("took this node's seat")], [warnings; 2], "{lines:?}");
    }
}
