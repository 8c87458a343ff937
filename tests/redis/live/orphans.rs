//! Dropped guards, cancelled waits, late grants and dropped clients leave no orphaned keys (field reports,
//! section E). Rules R5, R12 of `proto/safety.md`.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use redfence::lock::error::AcquireError;
use redfence::{DistributedLock, LockGuard};

use crate::live::checker::count_releases;
use crate::live::clock::TestClock;
use crate::live::setup::{
    FOREVER, LONG_TTL, NAME, ProxiedNodes, bootstrap, builder, counter, hold_everywhere, locks, ms,
    print_measurement, timed, warm_up, within_deadline,
};
use crate::live::support::{Cluster, DEADLINE, Proxy, SHORT_DEADLINE, eventually, live, wait_until};

#[live]
async fn b61_a_guard_dropped_in_a_current_thread_runtime_leaves_no_key() {
    check_drop_in_runtime().await;
}

#[live(multi_thread)]
async fn b61_a_guard_dropped_in_a_multi_thread_runtime_leaves_no_key() {
    check_drop_in_runtime().await;
}

async fn check_drop_in_runtime() {
    let nodes = Cluster::start(5);
    let locks = builder(nodes.urls()).node_timeout(FOREVER).build().expect("a lock");
    for _ in 0..3 {
        let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
        drop_without_blocking(&nodes, guard);
        let ((), elapsed) = timed(eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME))).await;
        print_measurement("b61", "keys gone after the drop", elapsed);
    }
}

/// The nodes are frozen meanwhile, so a drop that waited for them would hang.
fn drop_without_blocking(nodes: &Cluster, guard: LockGuard) {
    let lease = guard.lease().clone();
    nodes.iter().for_each(|node| node.stop());
    drop(guard);
    nodes.iter().for_each(|node| node.cont());
    assert!(!lease.is_held(), "a copy of the lease goes on believing");
}

#[live]
fn b61_a_guard_dropped_outside_any_runtime_leaves_no_key() {
    let nodes = Cluster::start(3);
    let runtime = runtime(tokio::runtime::Builder::new_multi_thread().worker_threads(1));
    let locks = builder(nodes.urls()).node_timeout(FOREVER).build().expect("a lock");
    let guard = runtime.block_on(locks.acquire_timeout(NAME, SHORT_DEADLINE)).expect("free");
    std::thread::scope(|scope| scope.spawn(|| drop_without_blocking(&nodes, guard)).join())
        .expect("no panic");
    wait_until(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME));
}

#[live]
fn b61_a_guard_that_outlives_its_runtime_is_harmless() {
    let nodes = Cluster::start(3);
    let locks = builder(nodes.urls()).node_timeout(FOREVER).build().expect("a lock");
    let runtime = runtime(&mut tokio::runtime::Builder::new_current_thread());
    let guard = runtime
        .block_on(locks.lock(NAME).auto_extend(false).ttl(Duration::from_secs(2)).acquire())
        .expect("free");
    drop(runtime);
    drop_without_blocking(&nodes, guard);
    // No task is left to release the keys, so they expire with their TTL, as documented.
    wait_until(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME));
    // The client still works in a new runtime.
    let next = self::runtime(&mut tokio::runtime::Builder::new_current_thread());
    next.block_on(async {
        locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free").release().await;
    });
}

fn runtime(builder: &mut tokio::runtime::Builder) -> tokio::runtime::Runtime {
    builder.enable_all().build().expect("a runtime")
}

#[live]
async fn b62_an_acquire_that_is_dropped_early_leaves_no_key() {
    let proxied = ProxiedNodes::start(3);
    let warmed = proxied.locks();
    warm_up(&warmed).await;
    proxied.each_proxy(|proxy| proxy.delay(ms(10), ms(10)));
    // Cancel at every stage of an attempt, both with open connections and while connecting.
    let timeouts = [0, 1, 5, 10, 15, 18, 20, 21, 22, 25, 30, 40, 45, 60, 80].map(ms);
    let mut tasks = tokio::task::JoinSet::new();
    for (i, timeout) in timeouts.into_iter().enumerate() {
        for (kind, locks) in [("warm", warmed.clone()), ("cold", proxied.locks())] {
            tasks.spawn(async move {
                let name = format!("{NAME}/{kind}/{i}");
                let acquired = tokio::time::timeout(timeout, locks.acquire_timeout(&name, DEADLINE)).await;
                let won = acquired.is_ok();
                drop(acquired);
                assert!(locks.drain(SHORT_DEADLINE).await, "{name} is not cleared up");
                won
            });
        }
    }
    let won = tasks.join_all().await.into_iter().filter(|&won| won).count();
    print_measurement("b62", "of 30 acquisitions won in spite of the cut", won);
    let leftover_keys = || proxied.nodes.keys(&format!("{NAME}/*"));
    eventually(SHORT_DEADLINE, || leftover_keys().into_iter().flatten().all(|keys| keys.is_empty())).await;
    // Let the requests in flight arrive. A key that one of them set would stay for a minute.
    tokio::time::sleep(ms(500)).await;
    assert_eq!(leftover_keys(), vec![Some(Vec::<String>::new()); 3]);
}

/// Three nodes: another client holds the lock on two, and a proxy can delay the grant on the third.
struct LateGrant {
    nodes: Cluster,
    proxy: Proxy,
    locks: DistributedLock,
    clock: Arc<TestClock>,
}

impl LateGrant {
    async fn start(node_timeout: Duration) -> Self {
        let nodes = Cluster::start(3);
        let proxy = Proxy::before(&nodes[2]);
        let urls = [nodes[0].url(), nodes[1].url(), proxy.url()];
        let clock = TestClock::start();
        let locks = builder(urls).node_timeout(node_timeout).clock(clock.clone()).build().expect("a lock");
        bootstrap(&nodes).await;
        hold_everywhere(&locks, &nodes, "warm-up").await.release().await;
        assert!(locks.drain(SHORT_DEADLINE).await);
        for node in [&nodes[0], &nodes[1]] {
            node.ask::<()>(&["SET", NAME, "somebody else", "PX", "60000"]);
        }
        proxy.forget();
        Self { nodes, proxy, locks, clock }
    }

    /// The attempt is decided without the third node, whose request is stuck.
    async fn fail_attempt(&self) {
        let attempt = self.locks.lock(NAME).max_attempts(1).acquire();
        let error = self.clock.paused(attempt).await.expect_err("taken on two of three");
        assert_matches!(error, AcquireError::Contended { .. });
    }

    fn third_node_granted(&self) -> bool {
        counter(&self.nodes[2]).is_some()
    }

    async fn assert_no_key_left(&self) {
        assert!(self.locks.drain(LONG_TTL / 2).await, "it is not cleared up");
        assert!(self.third_node_granted(), "the late grant never came: nothing was tested");
        assert!(!self.nodes[2].exists(NAME));
        assert_eq!(self.nodes.count_with(NAME, "somebody else"), 2, "another's keys were touched");
    }
}

#[live]
async fn b63_a_set_that_arrives_after_the_release_leaves_no_key() {
    let late_grant = LateGrant::start(DEADLINE).await;
    late_grant.proxy.hold_requests();
    late_grant.fail_attempt().await;
    // The release follows the grant on the same stalled connection.
    eventually(SHORT_DEADLINE, || count_releases(&late_grant.proxy) == 1).await;
    let first =
        late_grant.proxy.seen().into_iter().find(|command| command.name == "EVALSHA").expect("the grant");
    assert_eq!(first.arguments.len(), 8, "the release overtook its own grant: {first:?}");
    assert_eq!(late_grant.proxy.requests_of("EVALSHA"), 2);
    late_grant.proxy.pass();
    late_grant.assert_no_key_left().await;
}

#[live]
async fn b63_a_set_on_a_connection_that_was_given_up_leaves_no_key() {
    // The client abandons the connection after a second without a reply, while the grant is still in flight.
    let late_grant = LateGrant::start(ms(500)).await;
    late_grant.proxy.hold_requests();
    late_grant.fail_attempt().await;
    eventually(SHORT_DEADLINE, || late_grant.proxy.requests_of("HELLO") > 0).await;
    assert!(!late_grant.third_node_granted());
    late_grant.proxy.pass();
    late_grant.assert_no_key_left().await;
}

#[live]
async fn b63_a_set_that_arrives_after_a_release_found_no_key_leaves_no_key() {
    let late_grant = LateGrant::start(DEADLINE).await;
    late_grant.proxy.drop_requests();
    late_grant.fail_attempt().await;
    eventually(SHORT_DEADLINE, || count_releases(&late_grant.proxy) == 1).await;
    let grant =
        late_grant.proxy.seen().into_iter().find(|command| command.name == "EVALSHA").expect("the grant");
    late_grant.proxy.reset();
    late_grant.proxy.pass();
    // The grant arrives after the release has finished, and the tombstone rejects it.
    assert!(late_grant.locks.drain(SHORT_DEADLINE).await);
    let arguments: Vec<_> =
        std::iter::once(grant.name.as_str()).chain(grant.arguments.iter().map(String::as_str)).collect();
    assert_eq!(late_grant.nodes[2].ask::<Vec<i64>>(&arguments), [0]);
    assert!(!late_grant.nodes[2].exists(NAME));
    assert_eq!(late_grant.nodes.count_with(NAME, "somebody else"), 2, "another's keys were touched");
}

#[live]
async fn b64_dropping_the_client_ends_no_lease_and_leaves_no_key() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    let mut guards = Vec::new();
    for i in 0..10 {
        guards.push(locks.acquire_timeout(&format!("{NAME}/{i}"), SHORT_DEADLINE).await.expect("free"));
    }
    drop(locks);
    let held =
        || nodes.keys(&format!("{NAME}/*")).into_iter().flatten().map(|keys| keys.len()).collect::<Vec<_>>();
    eventually(SHORT_DEADLINE, || held() == [10, 10, 10]).await;
    for guard in &guards {
        guard.extend(LONG_TTL).await.expect("a guard does not need the handle");
    }
    drop(guards);
    eventually(SHORT_DEADLINE, || held() == [0, 0, 0]).await;
}

#[live]
async fn b65_a_drain_ends_at_its_timeout() {
    let proxied = ProxiedNodes::start(3);
    let locks = proxied.locks();
    warm_up(&locks).await;
    let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    eventually(SHORT_DEADLINE, || proxied.nodes.count_with(NAME, &guard.owner().to_string()) == 3).await;
    proxied.each_proxy(|proxy| proxy.black_hole());
    drop(guard);
    let (drained, elapsed) = timed(within_deadline(locks.drain(ms(500)))).await;
    assert!(!drained, "no node can have answered");
    print_measurement("b65", "drain with a limit of 500ms", elapsed);
    assert!(ms(499) <= elapsed, "{elapsed:?}");
    // The release keeps retrying after the drain has timed out.
    proxied.each_proxy(|proxy| proxy.pass());
    assert!(locks.drain(LONG_TTL / 2).await);
    assert!(!proxied.nodes.exists_anywhere(NAME));
}

#[live(multi_thread)]
async fn b66_a_cancelled_wait_never_acquires_the_lock() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    let holder = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    let owner = holder.owner().to_string();
    eventually(SHORT_DEADLINE, || nodes.count_with(NAME, &owner) == 3).await;
    for i in 0..50_u64 {
        let waiter = locks.clone();
        let waiting = tokio::spawn(async move { waiter.acquire_timeout(NAME, DEADLINE).await });
        tokio::time::sleep(Duration::from_micros(i * 400)).await;
        waiting.abort();
        let joined = waiting.await;
        assert!(joined.is_err_and(|error| error.is_cancelled()), "acquired although another holds");
    }
    assert!(holder.is_held());
    assert_eq!(nodes.count_with(NAME, &owner), 3);
    holder.release().await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    assert!(!nodes.exists_anywhere(NAME), "a cancelled waiter acquired after all");
}
