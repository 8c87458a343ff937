//! ZooKeeper's client library resolves host names itself, so slow lookups need additional cases.

use std::time::Duration;

use redfence::DistributedLock;
use redfence_testing::{DEADLINE, Proxy, ZooKeeperEnsemble, live};

use super::deployment::BackendKind;
use super::resolver;

/// Shorter than the lookups.
const NODE_TIMEOUT: Duration = Duration::from_millis(1_200);

/// The library receives the name.
#[live(on = [BackendKind::ZooKeeper])]
#[ignore = "long"]
async fn a_dead_session_with_a_slow_name_fails_no_call(_: BackendKind) {
    assert_calls_succeed(Duration::from_millis(1_300)).await;
}

/// The library receives the name's address.
#[live(on = [BackendKind::ZooKeeper])]
#[ignore = "long"]
async fn a_dead_session_with_a_very_slow_name_fails_no_call(_: BackendKind) {
    assert_calls_succeed(Duration::from_millis(3_000)).await;
}

async fn assert_calls_succeed(lookup_delay: Duration) {
    let ensemble = ZooKeeperEnsemble::start(1);
    let server = ensemble.addresses().next().expect("a member");
    let proxy = Proxy::to(server);
    let (alternate, port) = (proxy.twin(server), proxy.addr().port());
    let name = format!("member-{port}.test");
    resolver::point(&name, proxy.addr().ip(), lookup_delay);
    let builder = DistributedLock::builder().node_timeout(NODE_TIMEOUT);
    let locks = builder.zookeeper(format!("{name}:{port}")).build().expect("a lock");
    locks.acquire_timeout("warm", DEADLINE * 2).await.expect("free").release().await;

    proxy.abandon();
    locks.try_acquire("silent").await.expect("a call on a silent connection").release().await;

    resolver::point(&name, alternate.addr().ip(), lookup_delay);
    proxy.abandon();
    // The old address closes new connections.
    let dead_proxy = Proxy::to(server);
    dead_proxy.cut();
    proxy.retarget(dead_proxy.addr());
    locks.try_acquire("moved").await.expect("a call after a move").release().await;
}

#[live(multi_thread, on = [BackendKind::ZooKeeper])]
async fn a_listing_overlaps_its_requests(_: BackendKind) {
    const NAMES: usize = 200;
    // The leases must outlast the test. Extensions would count as requests.
    const TTL: Duration = Duration::from_secs(3600);
    let ensemble = ZooKeeperEnsemble::with_max_session(1, TTL);
    let proxy = Proxy::to(ensemble.addresses().next().expect("a member"));
    let builder = DistributedLock::builder().node_timeout(DEADLINE).ttl(TTL);
    let locks = builder.zookeeper(proxy.addr().to_string()).build().expect("a lock");
    let mut guards = Vec::new();
    for number in 0..NAMES {
        guards.push(locks.acquire_timeout(&format!("job-{number}"), DEADLINE).await.expect("free"));
    }
    // The server's counter shows how many requests have arrived while no reply reaches the client.
    let requests = || ensemble.traffic(0).expect("it runs").requests;
    locks.list().await;
    let before = requests();
    proxy.delay(Duration::ZERO, Duration::from_millis(200));
    let listing = tokio::spawn(async move { locks.list().await });
    let mut largest_burst = 0;
    let mut latest = before;
    while !listing.is_finished() {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let arrived = requests();
        largest_burst = largest_burst.max(arrived - latest);
        latest = arrived;
    }
    assert_eq!(listing.await.expect("no panic").locks.len(), NAMES);
    assert!(largest_burst >= 16, "{largest_burst}");
}
