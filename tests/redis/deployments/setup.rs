//! Helpers for the tests of all deployments.

use std::assert_matches;
use std::time::Duration;

use redfence::lock::Overview;
use redfence::lock::error::AcquireError;
use redfence::memory::{RedisStore, SharedMemory, Strategy};
use redfence::{DistributedLock, LockBuilder};

use crate::deployments::support::{DEADLINE, RedisServer, eventually_async};

/// A client whose TTL outlasts any test. Its short rejoin wait lets a new primary vote within seconds.
pub(crate) fn builder(url: &str) -> LockBuilder {
    let builder = DistributedLock::builder().nodes(url.split(',')).node_timeout(Duration::from_secs(4));
    builder.ttl(Duration::from_secs(300)).max_rejoin_wait(Duration::from_secs(3))
}

/// Runs a blocking step of a test while the lock's tasks go on.
pub(crate) fn blocking<T>(step: impl FnOnce() -> T) -> T {
    tokio::task::block_in_place(step)
}

/// The error of a client that can never lock, which it must report without waiting for its timeout.
pub(crate) async fn permanent_error(builder: LockBuilder) -> String {
    let locks = builder.allow_weak_quorum(true).build().expect("a lock");
    let error = locks.acquire_timeout("x", DEADLINE).await.expect_err("no lock");
    assert_matches!(error, AcquireError::Unusable { .. });
    error.to_string()
}

pub(crate) async fn permanent_store_error(url: &str) -> String {
    let error = RedisStore::open(url, "memory:").await.expect_err("no store");
    assert!(!error.is_retryable(), "{error}");
    error.with_causes()
}

/// The ACL of the user `app`, built from the `ACL SETUSER` lines in the manual.
pub(crate) fn namespace_user() -> String {
    let rights = |page: &str, user: &str| {
        let line = page.lines().find_map(|line| line.strip_prefix(user)).expect("the documented ACL");
        line.split(' ').filter(|rule| rule.starts_with('+')).collect::<Vec<_>>().join(" ")
    };
    let lock = rights(include_str!("../../../docs/backends.md"), "ACL SETUSER locks on ");
    let group = rights(include_str!("../../../docs/deployments.md"), "ACL SETUSER locks ");
    let store = "+hget +hexists +hincrby +hsetnx +zrangebylex +zlexcount +script|load +config|get";
    format!("app on >secret ~app:* &app:* {lock} {group} {store}")
}

/// Checks that the ACL denied nothing, and that every key is in the namespace `app:`.
pub(crate) fn assert_confined(server: &RedisServer) {
    let mut denials: Vec<redis::Value> = server.ask(&["ACL", "LOG"]);
    denials.retain(|denial| !format!("{denial:?}").contains("client|setinfo"));
    assert_eq!(denials, []);
    assert_eq!(server.keys("*"), server.keys("app:*"));
}

/// Uses every kind of key and channel.
pub(crate) async fn use_every_feature(builder: LockBuilder, store: &str) {
    let [locks, rival] =
        [(); 2].map(|()| builder.clone().label("holder").prefix("jobs/").build().expect("a lock"));
    let guard = locks.acquire_timeout("x", DEADLINE).await.expect("free");
    guard.extend(Duration::from_secs(400)).await.expect("held");
    assert_matches!(rival.try_acquire("x").await, Err(AcquireError::Contended { .. }));

    // The waiter polls only once an hour, so a notification must wake it.
    let hour = Duration::from_secs(3600);
    let waiter = tokio::spawn(rival.lock("x").backoff(hour, hour).timeout(hour).acquire());
    eventually_async(DEADLINE, async || {
        let overview = Overview::of(&locks.inspect("x").await.expect("a name"), locks.quorum());
        overview.waiters.len() == 1 && overview.label.is_some_and(|label| label.text == "holder")
    })
    .await;
    assert_eq!(locks.list().await.locks.keys().collect::<Vec<_>>(), ["x"]);
    let first = guard.token();
    guard.release().await;
    let next =
        tokio::time::timeout(DEADLINE, waiter).await.expect("woken").expect("no panic").expect("its turn");
    assert!(next.token() > first);
    locks.admin().break_lock("x", "a test").await.expect("a name");
    assert!(next.extend(Duration::from_secs(1)).await.is_err());

    let permit = || locks.semaphore("pool", 2).try_acquire();
    let permits = (permit().await.expect("a permit"), permit().await.expect("another"));
    assert_matches!(permit().await, Err(AcquireError::Contended { .. }));
    drop(permits);

    let portable = locks.lock("y").timeout(DEADLINE).acquire_portable().await.expect("free");
    portable.extend(Duration::from_secs(300)).await.expect("held");
    portable.release().await;

    let store = RedisStore::open(store, "app:memory:").await.expect("a store");
    let value =
        SharedMemory::new(store).with_locks(locks.clone()).json::<u64>("n").strategy(Strategy::Locked);
    assert_eq!(value.update(|_| 7).await.expect("written"), 7);
    assert!(locks.drain(DEADLINE).await);
}
