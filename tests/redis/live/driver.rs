//! One task serves many leases, and none of them depends on another or on another runtime.

use std::sync::{Arc, OnceLock};

use redfence::lock::recorder::{Recorder, SessionStep};
use redfence::lock::{ByteStream, ConnectFuture, Connector, LostReason, ReleaseOutcome};
use redfence_proto::Owner;
use tokio::net::TcpStream;
use tokio::runtime::Builder;

use crate::live::setup::{LONG_TTL, NAME, bootstrap, builder, diskless, locks, wait_for_all_nodes, warm_up};
use crate::live::support::{SHORT_DEADLINE, live, wait_until};

#[live]
fn a_lease_outlives_the_runtime_that_opened_the_connections() {
    let nodes = diskless(3);
    let runtime = || Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let (first, second, locks) = (runtime(), runtime(), locks(&nodes));
    first.block_on(warm_up(&locks));
    let orphan = first.block_on(locks.acquire_timeout("other", SHORT_DEADLINE)).expect("free");
    let guard = second.block_on(locks.acquire_timeout(NAME, SHORT_DEADLINE)).expect("free");
    drop(first);
    assert_eq!((orphan.lost_reason(), guard.lost_reason()), (Some(LostReason::Unattended), None));
    second.block_on(async {
        guard.extend(LONG_TTL * 2).await.expect("still held");
        assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    });
}

#[live]
fn a_caller_that_drops_a_guard_and_blocks_does_not_stop_the_driver() {
    let nodes = diskless(3);
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    let caller = runtime.spawn(async move {
        let locks = locks(&nodes);
        warm_up(&locks).await;
        let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
        wait_for_all_nodes(&locks).await;
        drop(guard);
        wait_until(SHORT_DEADLINE, || nodes.iter().all(|node| !node.exists(NAME)));
    });
    runtime.block_on(caller).expect("no panic");
}

/// Panics when it is asked to connect to the node with this URL.
#[derive(Debug)]
struct PanickingConnector(String);

impl Connector for PanickingConnector {
    fn connect<'a>(&'a self, address: &'a str) -> ConnectFuture<'a> {
        assert!(!self.0.contains(address), "on purpose: the connector panics");
        Box::pin(async move { Ok(Box::new(TcpStream::connect(address).await?) as Box<dyn ByteStream>) })
    }
}

#[live]
async fn a_connector_that_panics_fails_only_its_node() {
    let nodes = diskless(3);
    bootstrap(&nodes).await;
    let connector = Arc::new(PanickingConnector(nodes[2].url()));
    let locks = builder(nodes.urls()).connector(connector).build().expect("a lock");
    let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("two nodes grant it");
    guard.extend(LONG_TTL * 2).await.expect("still held");
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
}

/// Panics at every step of one owner.
#[derive(Debug, Default)]
struct PanickingRecorder(OnceLock<Owner>);

impl Recorder for PanickingRecorder {
    fn record_session(&self, owner: Owner, _: SessionStep<'_>) {
        assert!(self.0.get() != Some(&owner), "on purpose: the recorder panics");
    }
}

#[live]
async fn a_recorder_that_panics_ends_only_its_own_lease() {
    let (nodes, recorder) = (diskless(3), Arc::<PanickingRecorder>::default());
    bootstrap(&nodes).await;
    let locks = builder(nodes.urls()).recorder(recorder.clone()).build().expect("a lock");
    let victim = locks.try_acquire("other").await.expect("free");
    let guard = locks.try_acquire(NAME).await.expect("free");
    recorder.0.set(victim.owner()).expect("unset");
    assert!(victim.extend(LONG_TTL).await.is_err());
    assert_eq!(victim.lost_reason(), Some(LostReason::Unattended));
    guard.extend(LONG_TTL * 2).await.expect("still held");
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
}
