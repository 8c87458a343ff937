//! Constants, clients and helpers for the live tests.

use std::assert_matches;
use std::panic::Location;
use std::time::Duration;

use redfence::lock::FirstStart;
use redfence::{AcquireError, DistributedLock, LockBuilder, LockGuard};
use redfence_proto::node::keys::{Keys, NODE_RECORD};
use redfence_proto::wait::waitlist::scripts::LIST_PREFIX;

use crate::live::checker::nodes_holding;
use crate::live::support::{
    Cluster, Deadline, Options, Proxy, RedisServer, SHORT_DEADLINE, Stopwatch, eventually, eventually_async,
};

/// The lock name. Tests can share it, because each has its own nodes.
pub(crate) const NAME: &str = "invoices/42";

/// The default TTL. Like the default quarantine, it exceeds [`SHORT_DEADLINE`], so that an expiry cannot
/// satisfy a wait by accident.
pub(crate) const LONG_TTL: Duration = Duration::from_secs(60);

/// A timeout, pause or TTL of an hour. A test that finishes cannot have waited for it.
pub(crate) const FOREVER: Duration = Duration::from_secs(3600);

/// The node timeout of [`builder`]. It outlasts a stall of three seconds.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A builder with a long TTL and node timeout, so that a busy machine does not fail the test.
pub(crate) fn builder<I>(urls: I) -> LockBuilder
where
    I: IntoIterator,
    I::Item: Into<String>,
{
    DistributedLock::builder().nodes(urls).ttl(LONG_TTL).node_timeout(NODE_TIMEOUT)
}

pub(crate) fn locks(nodes: &Cluster) -> DistributedLock {
    builder(nodes.urls()).build().expect("a lock")
}

/// Nodes that do not wait for the disk, for tests with many requests and no restart.
pub(crate) fn diskless(nodes: usize) -> Cluster {
    Cluster::with(nodes, &Options::new().append_only(false))
}

/// Nodes that are each behind a proxy.
pub(crate) struct ProxiedNodes {
    pub(crate) nodes: Cluster,
    pub(crate) proxies: Vec<Proxy>,
}

impl ProxiedNodes {
    pub(crate) fn start(nodes: usize) -> Self {
        let nodes = Cluster::start(nodes);
        let proxies = nodes.iter().map(Proxy::before).collect();
        Self { nodes, proxies }
    }

    pub(crate) fn builder(&self) -> LockBuilder {
        builder(self.proxies.iter().map(Proxy::url))
    }

    pub(crate) fn locks(&self) -> DistributedLock {
        self.builder().build().expect("a lock")
    }

    pub(crate) fn each_proxy(&self, action: impl FnMut(&Proxy)) {
        self.proxies.iter().for_each(action);
    }
}

/// Acquires and releases once, which bootstraps the nodes and opens the connections.
pub(crate) async fn warm_up(locks: &DistributedLock) {
    let guard = locks.acquire_timeout("warm-up", SHORT_DEADLINE).await.expect("all nodes are up");
    guard.release().await;
    assert!(locks.drain(SHORT_DEADLINE).await, "the warm-up left something to do");
}

/// Gives every node its vote, and records no TTL. A client with a short node timeout could leave
/// a slow node out.
pub(crate) async fn bootstrap(nodes: &Cluster) {
    let joined = locks(nodes).admin().join(|_| {}).await.expect("Redis nodes");
    assert!(nodes.iter().all(RedisServer::votes), "{joined:?}");
}

/// Waits until every node replies to this client, and so has executed what was already sent on that
/// connection. Unlike `drain`, it returns while a guard exists.
pub(crate) async fn wait_for_all_nodes(locks: &DistributedLock) {
    eventually_async(SHORT_DEADLINE, async || {
        let report = locks.inspect(NAME).await.expect("a name");
        if report.iter().all(|node| node.answer.is_ok()) { Ok(()) } else { Err(report) }
    })
    .await;
}

/// Acquires a lock whose key is on every node. One acquisition guarantees only a quorum.
pub(crate) async fn hold_everywhere(locks: &DistributedLock, nodes: &Cluster, name: &str) -> LockGuard {
    let deadline = Deadline::after(SHORT_DEADLINE);
    loop {
        let guard = locks.acquire_timeout(name, SHORT_DEADLINE).await.expect("free");
        wait_for_all_nodes(locks).await;
        if nodes_holding(nodes, &guard) == nodes.len() {
            return guard;
        }
        deadline.check(nodes.get(name));
        guard.release().await;
        assert!(locks.drain(SHORT_DEADLINE).await);
    }
}

/// Waits until this client's keys of [`NAME`] have expired, including one that a slow node sets late.
pub(crate) async fn wait_for_key_expiry(locks: &DistributedLock, nodes: &Cluster) {
    wait_for_all_nodes(locks).await;
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME)).await;
}

/// Subscriptions to the releases of [`NAME`], summed over the nodes.
pub(crate) fn subscribers(nodes: &Cluster) -> u64 {
    let channel = format!("redfence:released:{NAME}");
    let count = |(_, subscribers): (String, u64)| subscribers;
    nodes.each(|node| count(node.ask(&["PUBSUB", "NUMSUB", &channel]))).into_iter().flatten().sum()
}

/// Entries in the wait list of [`NAME`], summed over the nodes.
pub(crate) fn wait_list_entries(nodes: &Cluster) -> u64 {
    let list = format!("{LIST_PREFIX}{NAME}");
    nodes.each(|node| node.ask::<u64>(&["ZCARD", &list])).into_iter().flatten().sum()
}

/// Bootstraps the nodes with trusted restarts: they keep their votes, and a restart of a majority causes no
/// quarantine.
pub(crate) async fn trust_restarts(nodes: &Cluster) {
    let settings = FirstStart { floor: 0, trust_restarts: true };
    let joined = locks(nodes).admin().init(settings).await.expect("Redis nodes");
    assert!(joined.outcome.is_settled(), "{joined:?}");
}

/// Checks that a new client finds the lock held.
pub(crate) async fn assert_held(nodes: &Cluster, name: &str) {
    let rival = locks(nodes);
    let second = rival.try_acquire(name).await;
    assert_matches!(second, Err(AcquireError::Contended { .. }), "{name}: {second:?}");
    assert!(rival.drain(SHORT_DEADLINE).await);
}

/// The epoch in which a node votes.
pub(crate) fn epoch(node: &RedisServer) -> Option<u64> {
    node.ask(&["HGET", NODE_RECORD, "vote"])
}

/// The field of the node record that holds the counter of [`NAME`].
pub(crate) fn counter_field() -> String {
    Keys::new("", NAME).slot.to_string()
}

/// The counter of [`NAME`] at a node, if the lock was ever granted there.
pub(crate) fn counter(node: &RedisServer) -> Option<u64> {
    node.ask(&["HGET", NODE_RECORD, &counter_field()])
}

/// Prints a measurement for information.
pub(crate) fn print_measurement(test: &str, label: &str, value: impl std::fmt::Debug) {
    eprintln!("measured {test}: {label} {value:?}");
}

/// Runs `work`, and returns its output and duration.
pub(crate) async fn timed<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let stopwatch = Stopwatch::start();
    let output = work.await;
    (output, stopwatch.elapsed())
}

/// Panics if `work` hangs. The library's own timeouts are checked in virtual time, in
/// `tests/sim/deadlines.rs`.
#[track_caller]
pub(crate) fn within_deadline<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    let caller = Location::caller();
    async move {
        let outcome = tokio::time::timeout(SHORT_DEADLINE, work).await;
        outcome.unwrap_or_else(|_| panic!("{caller} hangs"))
    }
}
