//! ZooKeeper's cases beyond `tests/backends/connections`: the client picks a member at random, and a held lock stays
//! on its session when new calls move to another session.

use std::assert_matches;

use redfence::lock::error::AcquireError;
use redfence::lock::{LockState, Overview};
use redfence::{DistributedLock, LockGuard};

use crate::backends::service::ServiceKind::{self, ZooKeeper};
use crate::backends::service::{NAME, ProxiedService, Service, TTL, acquire, ms, release, within_deadline};
use crate::backends::support::{Proxy, SHORT_DEADLINE, eventually, live};

/// Three proxies to one server simulate three members.
#[live(multi_thread, on = [ZooKeeper])]
#[ignore = "long"]
async fn holders_and_new_calls_avoid_a_silent_member(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let members = [(); 3].map(|()| Proxy::to(service.addresses()[0].parse().expect("an address")));
    let builder = || kind.builder(&members.each_ref().map(|member| member.addr().to_string()));
    members[1..].iter().for_each(Proxy::cut);
    // A client picks the silent member in one of three cases.
    let mut guards = Vec::new();
    for index in 0..12 {
        let locks = builder().ttl(ms(10_000)).node_timeout(ms(500)).build().expect("a lock");
        guards.push(hold(&locks, &format!("held{index}")).await);
    }
    members[1..].iter().for_each(Proxy::pass);
    members[0].black_hole();

    let mut calls = tokio::task::JoinSet::new();
    for index in 0..12 {
        let locks = builder().build().expect("a lock");
        calls.spawn(
            async move { release(locks.try_acquire(&format!("new{index}")).await.expect("free")).await },
        );
    }
    wait_for_extensions(&guards).await;
    calls.join_all().await;
}

#[live(multi_thread, on = [ZooKeeper])]
#[ignore = "long"]
async fn the_first_call_on_a_dead_connection_succeeds(kind: ServiceKind) {
    let proxied = ProxiedService::start(kind);
    let locks = proxied.builder().node_timeout(SHORT_DEADLINE / 5).build().expect("a lock");
    let state = async || Overview::of(&locks.inspect(NAME).await.expect("a name"), locks.quorum()).state;
    // This lock must survive when the client opens another session for new calls.
    let guard = acquire(&locks).await;
    assert_eq!(state().await, LockState::Held);
    for fault in [ConnectionFault::Closed, ConnectionFault::ResetOnUse, ConnectionFault::Dropped] {
        let proxy = &proxied.proxy;
        release(fault.inject_before(proxy, locks.try_acquire("free")).await.expect("free")).await;
        assert_eq!(fault.inject_before(proxy, state()).await, LockState::Held, "{fault:?}");
        let refused = fault.inject_before(proxy, locks.try_acquire(NAME)).await;
        assert_matches!(refused, Err(AcquireError::Contended { .. }), "{fault:?}: {refused:?}");
    }
    assert!(guard.is_held());
    assert_eq!(proxied.service.entries("free").await, []);
}

#[live(multi_thread, on = [ZooKeeper])]
#[ignore = "long"]
async fn an_extension_and_a_release_are_repeated_after_a_reset(kind: ServiceKind) {
    let proxied = ProxiedService::start(kind);
    let guard = acquire(&proxied.builder().node_timeout(SHORT_DEADLINE).build().expect("a lock")).await;
    ConnectionFault::ResetOnUse.inject_before(&proxied.proxy, guard.extend(TTL / 3)).await.expect("extended");
    ConnectionFault::ResetOnUse.inject_before(&proxied.proxy, release(guard)).await;
}

/// How an idle connection ends.
#[derive(Clone, Copy, Debug)]
enum ConnectionFault {
    Closed,
    ResetOnUse,
    Dropped,
}

impl ConnectionFault {
    async fn inject_before<T>(self, proxy: &Proxy, call: impl Future<Output = T>) -> T {
        let mut call = std::pin::pin!(call);
        match self {
            Self::Closed => proxy.reset(),
            Self::Dropped => proxy.abandon(),
            Self::ResetOnUse => {
                proxy.hold_requests();
                let chunks_before = proxy.carried();
                tokio::select! {
                    outcome = &mut call => {
                        proxy.pass();
                        return outcome;
                    }
                    () = eventually(SHORT_DEADLINE, || proxy.carried() > chunks_before) => {}
                }
                proxy.reset();
                proxy.pass();
            }
        }
        call.await
    }
}

async fn hold(locks: &DistributedLock, name: &str) -> LockGuard {
    locks.lock(name).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free")
}

/// Waits for the next extension of each lock.
async fn wait_for_extensions(guards: &[LockGuard]) {
    let leases: Vec<_> = guards.iter().map(|guard| (guard.lease(), guard.lease().valid_until())).collect();
    for (lease, valid_until) in leases {
        tokio::select! {
            biased;
            reason = lease.lost() => panic!("{} was lost: {reason}", lease.resource()),
            _ = within_deadline(lease.extended(valid_until)) => {}
        }
    }
}
