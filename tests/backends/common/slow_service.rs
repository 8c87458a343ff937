//! A slow service costs time, not the lock.

use std::time::Duration;

use redfence::lock::ReleaseOutcome;

use crate::backends::service::ServiceKind::{self, Etcd, Postgres, ZooKeeper};
use crate::backends::service::{NAME, ProxiedService, ms, warm_up};
use crate::backends::support::{SHORT_DEADLINE, live};

const TTL: Duration = Duration::from_secs(30);
const SLOW_REPLY: Duration = ms(1_000);

#[live(multi_thread, on = [Etcd, ZooKeeper, Postgres])]
async fn an_extension_waits_for_a_reply_that_outlasts_the_node_timeout(kind: ServiceKind) {
    let proxied = ProxiedService::start(kind);
    let locks = proxied.locks();
    warm_up(&locks).await;
    let guard =
        locks.lock(NAME).auto_extend(false).ttl(TTL).timeout(SHORT_DEADLINE).acquire().await.expect("free");
    // The label is written in the background.
    guard.extend(TTL).await.expect("held");
    proxied.proxy.delay(ms(0), SLOW_REPLY);
    let remaining = guard.extend(TTL).await.expect("the service has answered");
    assert!(remaining < TTL - SLOW_REPLY, "validity counts from the request");
    assert_ne!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
}

#[live(multi_thread, on = [Etcd, Postgres])]
async fn so_does_an_extension_by_owner_value(kind: ServiceKind) {
    let proxied = ProxiedService::start(kind);
    let locks = proxied.locks();
    warm_up(&locks).await;
    let lease = locks.lock(NAME).ttl(TTL).timeout(SHORT_DEADLINE).acquire_portable().await.expect("free");
    proxied.proxy.delay(ms(0), SLOW_REPLY);
    lease.extend(TTL).await.expect("the service has answered");
    assert_ne!(lease.release().await.outcome, ReleaseOutcome::NotHeld);
}

/// A server does this at the first heartbeat of a lease that another has granted.
#[live(multi_thread, on = [Etcd, Postgres])]
async fn so_does_resuming_a_lease(kind: ServiceKind) {
    let proxied = ProxiedService::start(kind);
    let locks = proxied.locks();
    warm_up(&locks).await;
    let lease = locks.lock(NAME).ttl(TTL).timeout(SHORT_DEADLINE).acquire_portable().await.expect("free");
    proxied.proxy.delay(ms(0), SLOW_REPLY);
    let resumed = locks.resume(NAME, TTL, None, |owner| owner == lease.owner()).await;
    assert_eq!(resumed.expect("the service has answered").owner(), lease.owner());
}

#[live(multi_thread, on = [Postgres])]
async fn an_extension_replaces_a_connection_that_dies_just_after_a_reply(kind: ServiceKind) {
    let proxied = ProxiedService::start(kind);
    let locks = proxied.locks();
    warm_up(&locks).await;
    let guard =
        locks.lock(NAME).auto_extend(false).ttl(TTL).timeout(SHORT_DEADLINE).acquire().await.expect("free");
    // By then, only the connection of the next extension is in recent use.
    tokio::time::sleep(SLOW_REPLY * 2).await;
    guard.extend(TTL).await.expect("held");
    proxied.proxy.abandon();
    guard.extend(TTL).await.expect("a new connection has answered");
}
