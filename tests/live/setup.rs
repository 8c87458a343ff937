//! What most live tests begin with.

use std::panic::Location;
use std::time::Duration;

use redfence::lock::FirstStart;
use redfence::{AcquireError, DistributedLock, LockBuilder, LockGuard};
use redfence_proto::scripts::{Keys, NODE_RECORD};
use redfence_proto::waitlist::scripts::LIST_PREFIX;

use crate::live::checker::signed;
use crate::live::support::{Cluster, Options, Proxy, RedisServer, Stopwatch, eventually};

/// The resource of a test: every test has nodes of its own.
pub(crate) const NAME: &str = "invoices/42";

/// Longer than any test: what is gone before was released, and did not expire.
pub(crate) const LONG: Duration = Duration::from_secs(60);

/// The bound on everything that should happen at once. It is below [`LONG`] and the default
/// quarantine, so that the end of neither can satisfy a condition by accident.
pub(crate) const SOON: Duration = Duration::from_secs(20);

/// A timeout or pause that outlasts the test. A test that ends has not waited for it.
pub(crate) const NEVER: Duration = Duration::from_secs(3600);

/// The node timeout of [`builder`]. It outlasts a stall of three seconds.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Patient, and with a long TTL: a busy machine must not decide what a test says.
pub(crate) fn builder<I>(urls: I) -> LockBuilder
where
    I: IntoIterator,
    I::Item: Into<String>,
{
    DistributedLock::builder().nodes(urls).ttl(LONG).node_timeout(NODE_TIMEOUT)
}

pub(crate) fn locks(nodes: &Cluster) -> DistributedLock {
    builder(nodes.urls()).build().expect("a lock")
}

/// Nodes that do not wait for the disk, for tests with many requests and no restart.
pub(crate) fn diskless(nodes: usize) -> Cluster {
    Cluster::with(nodes, &Options::new().append_only(false))
}

/// Nodes with a proxy before each.
pub(crate) struct Proxied {
    pub(crate) nodes: Cluster,
    pub(crate) proxies: Vec<Proxy>,
}

impl Proxied {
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

    pub(crate) fn all(&self, order: impl FnMut(&Proxy)) {
        self.proxies.iter().for_each(order);
    }
}

/// Acquires and releases once: nodes have their epoch, connections are open.
pub(crate) async fn warm(locks: &DistributedLock) {
    let guard = locks.acquire_timeout("warm-up", SOON).await.expect("all nodes are up");
    guard.release().await;
    assert!(locks.drain(SOON).await, "the warm-up left something to do");
}

/// Gives every node its vote, and records no TTL. A client with a short node timeout could leave
/// a slow node out.
pub(crate) async fn bootstrap(nodes: &Cluster) {
    let joined = locks(nodes).join(|_| {}).await.expect("Redis nodes");
    assert!(nodes.iter().all(RedisServer::votes), "{joined:?}");
}

/// Waits until every node replies to this client, and so has executed what was already sent on that
/// connection. Unlike `drain`, it returns while a guard exists.
pub(crate) async fn reach_all(locks: &DistributedLock) {
    let watch = Stopwatch::start();
    loop {
        let seen = locks.inspect(NAME).await.expect("a name");
        if seen.iter().all(|node| node.answer.is_ok()) {
            return;
        }
        assert!(watch.elapsed() < SOON, "{seen:?}");
        tokio::time::sleep(ms(10)).await;
    }
}

/// Acquires a lock whose key is on every node. One acquisition guarantees only a quorum.
pub(crate) async fn hold_everywhere(locks: &DistributedLock, nodes: &Cluster, name: &str) -> LockGuard {
    let watch = Stopwatch::start();
    loop {
        let guard = locks.acquire_timeout(name, SOON).await.expect("free");
        reach_all(locks).await;
        if signed(nodes, &guard) == nodes.len() {
            return guard;
        }
        assert!(watch.elapsed() < SOON, "{:?}", nodes.get(name));
        guard.release().await;
        assert!(locks.drain(SOON).await);
    }
}

/// Waits until this client's keys of [`NAME`] have expired, including one that a slow node sets late.
pub(crate) async fn keys_expired(locks: &DistributedLock, nodes: &Cluster) {
    reach_all(locks).await;
    eventually(SOON, || !nodes.exists_anywhere(NAME)).await;
}

/// Subscriptions to the releases of [`NAME`], summed over the nodes.
pub(crate) fn subscribers(nodes: &Cluster) -> u64 {
    let channel = format!("redfence:released:{NAME}");
    let count = |(_, number): (String, u64)| number;
    nodes.each(|node| count(node.ask(&["PUBSUB", "NUMSUB", &channel]))).into_iter().flatten().sum()
}

/// Entries in the wait list of [`NAME`], summed over the nodes.
pub(crate) fn listed(nodes: &Cluster) -> u64 {
    let list = format!("{LIST_PREFIX}{NAME}");
    nodes.each(|node| node.ask::<u64>(&["ZCARD", &list])).into_iter().flatten().sum()
}

/// Starts nodes whose restarts lose nothing, as their operator vouches: they keep their votes, and
/// a restart of a majority causes no quarantine.
pub(crate) async fn trust_restarts(nodes: &Cluster) {
    let first = FirstStart { floor: 0, trust_restarts: true };
    let joined = locks(nodes).init(first).await.expect("Redis nodes");
    assert!(joined.outcome.is_settled(), "{joined:?}");
}

/// A new client finds the lock taken.
pub(crate) async fn assert_held(nodes: &Cluster, name: &str) {
    let rival = locks(nodes);
    let second = rival.try_acquire(name).await;
    assert!(matches!(second, Err(AcquireError::Contended { .. })), "{name}: {second:?}");
    assert!(rival.drain(SOON).await);
}

/// The epoch in which a node votes.
pub(crate) fn epoch(node: &RedisServer) -> Option<u64> {
    node.ask(&["HGET", NODE_RECORD, "vote"])
}

/// The field of the node record with the number of [`NAME`].
pub(crate) fn field() -> String {
    Keys::new("", NAME).slot.to_string()
}

/// The number of [`NAME`] at a node, if it was ever acquired there.
pub(crate) fn number(node: &RedisServer) -> Option<u64> {
    node.ask(&["HGET", NODE_RECORD, &field()])
}

/// A figure worth seeing beside the verdict of a test.
pub(crate) fn measured(row: &str, what: &str, figure: impl std::fmt::Debug) {
    eprintln!("measured {row}: {what} {figure:?}");
}

/// How long something takes.
pub(crate) async fn timed<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let watch = Stopwatch::start();
    let done = work.await;
    (done, watch.elapsed())
}

/// Fails if `work` hangs. The deadlines themselves are checked in virtual time, in `tests/sim/deadlines.rs`.
#[track_caller]
pub(crate) fn soon<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    let caller = Location::caller();
    async move { tokio::time::timeout(SOON, work).await.unwrap_or_else(|_| panic!("{caller} hangs")) }
}
