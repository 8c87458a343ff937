//! What ZooKeeper's sessions add to the table in `tests/connections`: a random choice of member, and locks that
//! stay on a session which new calls have left.

use redfence::lock::error::AcquireError;
use redfence::lock::{LockState, Overview};
use redfence::{DistributedLock, LockGuard};

use crate::backends::service::{Kind, NAME, Proxied, SOON, Service, acquire, ms, on, release, soon};
use crate::backends::support::{Live, Proxy, eventually};

pub(crate) fn tests() -> Vec<Live> {
    on![ZooKeeper =>
        holders_and_new_calls_avoid_a_silent_member,
        the_first_call_on_a_dead_connection_succeeds,
        an_extension_and_a_release_are_repeated_after_a_reset,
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
