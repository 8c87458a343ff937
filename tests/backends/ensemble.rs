//! ZooKeeper's sessions while a member is silent or restarts, a connection is dead, or a runtime is blocked.

use std::sync::mpsc;

use redfence::lock::error::AcquireError;
use redfence::lock::{LockState, Overview};
use redfence::{DistributedLock, LockGuard};

use crate::backends::service::{
    Kind, NAME, Proxied, SHORT_TTL, SOON, Service, acquire, ms, on, release, soon,
};
use crate::backends::support::{Live, Proxy, eventually};

pub(crate) fn tests() -> Vec<Live> {
    on![ZooKeeper =>
        holders_and_new_calls_avoid_a_silent_member,
        holders_outlive_a_rolling_restart,
        the_first_call_on_a_dead_connection_succeeds,
        an_extension_and_a_release_are_repeated_after_a_reset,
        a_blocked_runtime_loses_only_its_own_locks,
    ]
}

/// Three proxies of one server stand for the members.
async fn holders_and_new_calls_avoid_a_silent_member(kind: Kind) {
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
    until_extended(&guards).await;
    calls.join_all().await;
}

async fn holders_outlive_a_rolling_restart(kind: Kind) {
    let service = Service::start(kind, 3);
    let mut guards = Vec::new();
    for index in 0..4 {
        let locks = service.builder().extend_interval(ms(200)).build().expect("a lock");
        guards.push(hold(&locks, &format!("held{index}")).await);
    }
    for member in 0..3 {
        service.restart(member);
        until_extended(&guards).await;
    }
}

async fn the_first_call_on_a_dead_connection_succeeds(kind: Kind) {
    let proxied = Proxied::start(kind);
    let locks = proxied.builder().node_timeout(SOON / 5).build().expect("a lock");
    let state = async || Overview::of(&locks.inspect(NAME).await.expect("a name"), locks.quorum()).state;
    // Replacing its session for new calls must not end this lock.
    let guard = acquire(&locks).await;
    assert_eq!(state().await, LockState::Held);
    for death in [Death::Closed, Death::ResetOnUse, Death::Dropped] {
        let proxy = &proxied.proxy;
        release(death.before(proxy, locks.try_acquire("free")).await.expect("free")).await;
        assert_eq!(death.before(proxy, state()).await, LockState::Held, "{death:?}");
        let refused = death.before(proxy, locks.try_acquire(NAME)).await;
        assert!(matches!(refused, Err(AcquireError::Contended { .. })), "{death:?}: {refused:?}");
    }
    assert!(guard.is_held());
    assert_eq!(proxied.service.places("free").await, []);
}

async fn an_extension_and_a_release_are_repeated_after_a_reset(kind: Kind) {
    let proxied = Proxied::start(kind);
    let guard = acquire(&proxied.builder().node_timeout(SOON).build().expect("a lock")).await;
    Death::ResetOnUse.before(&proxied.proxy, guard.extend(SOON)).await.expect("extended");
    Death::ResetOnUse.before(&proxied.proxy, release(guard)).await;
}

async fn a_blocked_runtime_loses_only_its_own_locks(kind: Kind) {
    let service = Service::start(kind, 1);
    let locks = service.builder().ttl(SHORT_TTL).build().expect("a lock");
    let (shared, (held, is_held)) = (locks.clone(), tokio::sync::oneshot::channel());
    let (block, must_block) = tokio::sync::oneshot::channel();
    let (unblock, blocked) = mpsc::channel();
    let worker = std::thread::spawn(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(
            async {
                let guard = hold(&shared, NAME).await;
                held.send(()).expect("the test waits");
                must_block.await.expect("the test runs");
                blocked.recv().expect("the test runs");
                assert!(!guard.is_held());
            },
        );
    });
    is_held.await.expect("the worker has its lock");
    let healthy = hold(&locks, "healthy").await;
    block.send(()).expect("the worker waits");
    release(locks.try_acquire("free").await.expect("free")).await;
    service.until_places(NAME, 0).await;
    release(healthy).await;
    unblock.send(()).expect("the worker waits");
    worker.join().expect("no panic");
}

/// How an idle connection ends.
#[derive(Clone, Copy, Debug)]
enum Death {
    Closed,
    ResetOnUse,
    Dropped,
}

impl Death {
    async fn before<T>(self, proxy: &Proxy, call: impl Future<Output = T>) -> T {
        let mut call = std::pin::pin!(call);
        match self {
            Self::Closed => proxy.reset(),
            Self::Dropped => proxy.abandon(),
            Self::ResetOnUse => {
                proxy.hold_requests();
                let carried = proxy.carried();
                tokio::select! {
                    outcome = &mut call => {
                        proxy.pass();
                        return outcome;
                    }
                    () = eventually(SOON, || proxy.carried() > carried) => {}
                }
                proxy.reset();
                proxy.pass();
            }
        }
        call.await
    }
}

async fn hold(locks: &DistributedLock, name: &str) -> LockGuard {
    locks.lock(name).timeout(SOON).auto_extend(true).acquire().await.expect("free")
}

/// Waits for the next extension of each lock.
async fn until_extended(guards: &[LockGuard]) {
    let leases: Vec<_> = guards.iter().map(|guard| (guard.lease(), guard.lease().valid_until())).collect();
    for (lease, known) in leases {
        tokio::select! {
            biased;
            reason = lease.lost() => panic!("{} was lost: {reason}", lease.resource()),
            _ = soon(lease.extended(known)) => {}
        }
    }
}
