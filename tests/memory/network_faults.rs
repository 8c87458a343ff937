//! Cancelled writers, unreachable servers, and lost requests and replies.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use redfence::memory::{Change, Read, Store, StoreError, Written};

use crate::case::{StoreResult, applied, fence, read, set, value_at, write};
use crate::fixture::{Fixture, STORE_TIMEOUT, StoreKind};
use crate::outages::{assert_write_resumes, retry};
use crate::support::{DEADLINE, Proxy, eventually, eventually_async, live};

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_cancelled_writer_leaves_nothing_locked(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (store, other) = (fixture.open().await, fixture.open().await);
    for number in 0..40_u64 {
        // Depending on the timeout, the write is cancelled before it is sent, while in flight, or not at all.
        let fence = fence(1);
        let cancelled = store.write("k", Change::set(b"gone").under(&fence));
        let _ = tokio::time::timeout(Duration::from_micros(number * 50), cancelled).await;
        let done = tokio::time::timeout(DEADLINE, write(&*other, "k", Change::set(b"x"))).await;
        assert_matches!(done, Ok(Written::Applied { .. }), "round {number}: {done:?}");
    }
    let last = write(&*store, "k", Change::set(b"x").under(&fence(1))).await;
    let Written::Applied { version } = last else { panic!("{last:?}") };
    assert!((41..=81).contains(&version), "{version} changes of 41 to 81");
}

/// Two connections to one store: one through a fault proxy, and one direct.
struct ProxiedStore {
    fixture: Fixture,
    proxy: Proxy,
    proxied: Arc<dyn Store>,
    direct: Arc<dyn Store>,
}

impl ProxiedStore {
    async fn start(kind: StoreKind, timeout: Duration) -> Self {
        let fixture = Fixture::start(kind).await;
        // First, so that creating the schema is not subject to a short timeout.
        let direct = fixture.open().await;
        let proxy = Proxy::to(fixture.addr());
        let proxied =
            retry(async || fixture.open_at(proxy.addr(), timeout).await).await.expect("the store opens");
        Self { fixture, proxy, proxied, direct }
    }

    /// Waits until the direct connection reads this version.
    async fn wait_for_version(&self, version: u64) {
        eventually_async(DEADLINE, || async {
            match read(&*self.direct, "k").await {
                Read::Value { version: current, .. } if current == version => Ok(()),
                other => Err(other),
            }
        })
        .await;
    }
}

#[live(multi_thread, on = StoreKind::REMOTE)]
async fn a_lost_reply_leaves_the_outcome_unknown(kind: StoreKind) {
    let stores = ProxiedStore::start(kind, STORE_TIMEOUT).await;
    assert_eq!(write(&*stores.proxied, "k", set(b"x", 1)).await, applied(1));
    stores.proxy.hold_replies();
    let store = Arc::clone(&stores.proxied);
    let sent =
        tokio::spawn(async move { store.write("k", set(b"y", 2).under(&fence(1)).expecting(1)).await });
    stores.wait_for_version(2).await;
    stores.proxy.reset();
    let lost = sent.await.expect("it ends");
    assert_matches!(lost, Err(StoreError::Unknown { .. }));
    stores.proxy.pass();
    assert_eq!(write(&*stores.proxied, "k", set(b"y", 2).under(&fence(1)).expecting(1)).await, applied(2));
    assert_eq!(read(&*stores.direct, "k").await, value_at(b"y", 2));
}

#[live(multi_thread, on = StoreKind::REMOTE)]
async fn a_request_that_is_lost_is_unknown_and_may_be_sent_again(kind: StoreKind) {
    let stores = ProxiedStore::start(kind, Duration::from_secs(1)).await;
    stores.proxy.drop_requests();
    let lost = stores.proxied.write("k", set(b"x", 1)).await;
    assert_matches!(lost, Err(StoreError::Unknown { .. }));
    assert_eq!(read(&*stores.direct, "k").await, Read::Missing { version: 0 });
    stores.proxy.pass();
    assert_write_resumes(&*stores.proxied, 1).await;
    assert_eq!(write(&*stores.direct, "k", set(b"x", 1)).await, applied(1));
}

#[live(multi_thread, on = StoreKind::REMOTE)]
async fn an_unreachable_server_is_unavailable_until_it_returns(kind: StoreKind) {
    let stores = ProxiedStore::start(kind, STORE_TIMEOUT).await;
    assert_eq!(write(&*stores.proxied, "k", set(b"x", 1)).await, applied(1));
    stores.proxy.cut();
    // The first write may use a connection whose closure is not yet detected, so its outcome can be unknown.
    // The later ones cannot connect.
    let mut results = Vec::new();
    while results.len() < 3 {
        results.push(stores.proxied.write("k", set(b"y", 2)).await);
    }
    let first: &StoreResult<_> = &results[0];
    assert!(first.as_ref().is_err_and(StoreError::is_retryable), "{first:?}");
    for result in &results[1..] {
        assert_matches!(result, Err(StoreError::Unavailable { .. }));
    }
    let opened = stores.fixture.open_at(stores.proxy.addr(), STORE_TIMEOUT).await;
    assert_matches!(opened, Err(StoreError::Unavailable { .. }));
    stores.proxy.pass();
    assert_eq!(write(&*stores.proxied, "k", set(b"y", 2)).await, applied(2));
}

#[live(multi_thread, on = StoreKind::REMOTE)]
async fn a_read_whose_reply_is_lost_fails_as_unavailable(kind: StoreKind) {
    let stores = ProxiedStore::start(kind, STORE_TIMEOUT).await;
    let carried_before = stores.proxy.carried();
    stores.proxy.hold_replies();
    let store = Arc::clone(&stores.proxied);
    let reading = tokio::spawn(async move { store.read("k", None).await });
    eventually(DEADLINE, || stores.proxy.carried() != carried_before).await;
    stores.proxy.reset();
    let lost = reading.await.expect("it ends");
    assert_matches!(lost, Err(StoreError::Unavailable { .. }));
    stores.proxy.pass();
    assert_eq!(read(&*stores.proxied, "k").await, Read::Missing { version: 0 });
}
