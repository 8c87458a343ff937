//! The log warns of nodes that void a guarantee, and is silent about healthy ones.

use redfence::{DistributedLock, Mode};

use crate::live::clock::TestClock;
use crate::live::setup::{LONG, SOON, builder, diskless, locks, reach_all, trust_restarts, warm};
use crate::live::support::{Cluster, Live, Options, Restart, eventually, live_tests, log};

pub(crate) fn tests() -> Vec<Live> {
    live_tests![
        current_thread:
            each_risk_is_logged_once_per_node,
            a_denied_check_is_not_repeated,
            only_an_empty_server_that_takes_a_seat_is_a_warning
    ]
}

/// The skip also makes the nodes' clocks look slow.
async fn check_again(locks: &DistributedLock, clock: &TestClock) {
    clock.skip(LONG);
    reach_all(locks).await;
    assert!(locks.drain(SOON).await);
}

async fn each_risk_is_logged_once_per_node() {
    let nodes = Cluster::start(3);
    let evict = |node: usize| {
        nodes[node].ask::<()>(&["CONFIG", "SET", "maxmemory", "1gb"]);
        nodes[node].ask::<()>(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
    };
    evict(0);
    nodes[0].ask::<()>(&["CONFIG", "SET", "appendonly", "no"]);
    nodes[1].ask::<()>(&["CONFIG", "SET", "appendfsync", "everysec"]);
    let _replica =
        Options::new().config("replicaof", &format!("127.0.0.1 {}", nodes[1].addr().port())).start();
    eventually(SOON, || nodes[1].ask::<String>(&["INFO"]).contains("connected_slaves:1")).await;
    trust_restarts(&nodes).await;

    let ((lines, _listening), clock) = (log::listen(), TestClock::start());
    let checks = ["eviction", "replicas", "trusted-restarts", "clock-rate"];
    let found = || checks.map(|check| lines.of(&format!("check={check:?}")));
    let locks = builder(nodes.urls()).clock(clock.clone()).build().expect("a lock");
    warm(&locks).await;
    assert_eq!((found(), lines.warnings()), ([1, 1, 2, 0], 4), "{lines:?}");
    evict(2);
    for _ in 0..2 {
        check_again(&locks, &clock).await;
        assert_eq!(found(), [2, 1, 2, 3], "{lines:?}");
    }
    warm(&builder(nodes.urls()).mode(Mode::Classic).build().expect("a lock")).await;
    assert_eq!(found(), [4, 2, 2, 3], "{lines:?}");
}

async fn a_denied_check_is_not_repeated() {
    let nodes = Cluster::with(3, &Options::new().user("app on >secret ~* &* +@all -config"));
    trust_restarts(&nodes).await;
    let (_listening, clock) = (log::listen(), TestClock::start());
    let urls = nodes.iter().map(|node| node.url_as("app", "secret"));
    let locks = builder(urls).clock(clock.clone()).build().expect("a lock");
    warm(&locks).await;
    check_again(&locks, &clock).await;
    let errors: String = nodes[0].ask(&["INFO", "errorstats"]);
    assert!(errors.lines().any(|line| line == "errorstat_NOPERM:count=1"), "{errors}");
}

async fn only_an_empty_server_that_takes_a_seat_is_a_warning() {
    let (nodes, (lines, _listening)) = (diskless(3), log::listen());
    warm(&locks(&nodes)).await;
    nodes[0].keep_snapshot();
    for (restart, warnings) in [(Restart::Snapshot, 0), (Restart::Empty, 1)] {
        nodes[0].restart(restart);
        locks(&nodes).join(|_| {}).await.expect("Redis nodes");
        assert!(nodes[0].votes());
        assert_eq!([lines.warnings(), lines.of("took this node's seat")], [warnings; 2], "{lines:?}");
    }
}
