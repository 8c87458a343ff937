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
