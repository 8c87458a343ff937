//! A store's checks of back end, operation ID, token and version, and their order.

use std::assert_matches;

use redfence::memory::{Change, Operation, Read, StoreError, Written};
use redfence_testing::live;

use crate::case::{applied, conflict, fence, fence_of, fenced, fenced_read, read, set, value_at, write};
use crate::fixture::{Fixture, StoreKind};

#[live(multi_thread, on = StoreKind::ALL)]
async fn back_end_operation_id_token_and_version_are_checked_in_order(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let (new, old, foreign) = (fence(5), fence(4), fence_of("etcd", 9));
    assert_eq!(write(&*store, "k", set(b"one", 1).under(&new)).await, applied(1));
    assert_eq!(write(&*store, "k", set(b"two", 2).under(&new)).await, applied(2));
    // The back end is checked first: even a replay fails with another back end's token.
    let other = store.write("k", set(b"one", 1).under(&foreign).expecting(9)).await;
    assert_matches!(other, Err(StoreError::OtherBackend { .. }));
    // Then the operation, then the token, then the version.
    assert_eq!(write(&*store, "k", set(b"one", 1).under(&old).expecting(9)).await, applied(1));
    assert_eq!(write(&*store, "k", set(b"three", 3).under(&old).expecting(9)).await, fenced(5));
    assert_eq!(write(&*store, "k", set(b"three", 3).under(&new).expecting(9)).await, conflict(b"two", 2));
    assert_eq!(write(&*store, "k", set(b"three", 3).under(&new).expecting(2)).await, applied(3));
    // A replay does not record its token.
    let newer = fence(8);
    assert_eq!(write(&*store, "k", set(b"one", 1).under(&newer)).await, applied(1));
    assert_eq!(store.read("k", Some(&new)).await.expect("a reply"), value_at(b"three", 3));
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_read_records_its_token(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    for (token, expected) in [(1, Read::Missing { version: 0 }), (2, Read::Missing { version: 0 })] {
        assert_eq!(store.read("k", Some(&fence(token))).await.expect("a reply"), expected);
    }
    assert_eq!(write(&*store, "k", set(b"late", 1).under(&fence(1))).await, fenced(2));
    assert_eq!(read(&*store, "k").await, Read::Missing { version: 0 });
    assert_eq!(store.keys("", None, 9).await.expect("a reply"), Vec::<String>::new());
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_stale_token_neither_reads_nor_writes(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (one, other) = (fixture.open().await, fixture.open().await);
    assert_eq!(write(&*one, "k", set(b"new", 1).under(&fence(7))).await, applied(1));
    assert_eq!(other.read("k", Some(&fence(6))).await.expect("a reply"), fenced_read(7));
    assert_eq!(write(&*other, "k", set(b"old", 2).under(&fence(6))).await, fenced(7));
    assert_eq!(write(&*other, "k", set(b"same", 3).under(&fence(7))).await, applied(2));
    assert_eq!(read(&*one, "k").await, value_at(b"same", 2));
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_conflicting_write_records_its_token(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let missing = write(&*store, "k", set(b"x", 1).under(&fence(3)).expecting(4)).await;
    assert_eq!(missing, Written::Missing { version: 0 });
    assert_eq!(write(&*store, "k", set(b"x", 2).under(&fence(2))).await, fenced(3));
    // A refused write does not record its operation ID.
    assert_eq!(write(&*store, "k", set(b"x", 1).under(&fence(3)).expecting(0)).await, applied(1));
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_removal_keeps_the_version_and_the_recorded_token(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    assert_eq!(write(&*store, "k", set(b"x", 1).under(&fence(3))).await, applied(1));
    let remove = Change::remove().by(Operation(2)).expecting(1);
    assert_eq!(write(&*store, "k", remove).await, applied(2));
    assert_eq!(write(&*store, "k", remove).await, applied(2));
    assert_eq!(read(&*store, "k").await, Read::Missing { version: 2 });
    assert_eq!(store.keys("", None, 9).await.expect("a reply"), Vec::<String>::new());
    assert_eq!(write(&*store, "k", set(b"y", 3).under(&fence(2))).await, fenced(3));
    assert_eq!(write(&*store, "k", set(b"y", 3).expecting(0)).await, Written::Missing { version: 2 });
    assert_eq!(write(&*store, "k", set(b"y", 3).expecting(2)).await, applied(3));
    assert_eq!(store.keys("", None, 9).await.expect("a reply"), ["k"]);
    // Removing an absent value also increments the version.
    assert_eq!(write(&*store, "never", Change::remove()).await, applied(1));
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn an_access_without_a_token_is_not_fenced(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    assert_eq!(write(&*store, "k", set(b"x", 1).under(&fence(3))).await, applied(1));
    assert_eq!(read(&*store, "k").await, value_at(b"x", 1));
    assert_eq!(write(&*store, "k", set(b"y", 2)).await, applied(2));
    assert_eq!(write(&*store, "k", set(b"z", 3).under(&fence(2))).await, fenced(3));
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn large_tokens_and_operation_ids_are_compared_exactly(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let large = 1 << 53;
    for (below, above) in [(9, 10), (large, large + 1), (i64::MAX as u64, 1 << 63), (u64::MAX - 1, u64::MAX)]
    {
        let key = above.to_string();
        assert_eq!(
            store.read(&key, Some(&fence(above))).await.expect("a reply"),
            Read::Missing { version: 0 }
        );
        assert_eq!(store.read(&key, Some(&fence(below))).await.expect("a reply"), fenced_read(above));
        let conflicting = set(b"x", 1).expecting(above);
        assert_eq!(write(&*store, &key, conflicting).await, Written::Missing { version: 0 });
    }
    let (smallest, largest) = (Operation(0), Operation(u128::MAX));
    assert_eq!(write(&*store, "k", Change::set(b"a").by(smallest)).await, applied(1));
    assert_eq!(write(&*store, "k", Change::set(b"b").by(largest)).await, applied(2));
    assert_eq!(write(&*store, "k", Change::set(b"b").by(smallest)).await, applied(1));
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn keys_are_independent(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    assert_eq!(write(&*store, "a", set(b"x", 1).under(&fence(9))).await, applied(1));
    // A smaller token and the same operation, at another key.
    assert_eq!(write(&*store, "b", set(b"y", 1).under(&fence(2)).expecting(0)).await, applied(1));
    assert_eq!((read(&*store, "a").await, read(&*store, "b").await), (value_at(b"x", 1), value_at(b"y", 1)));
}
