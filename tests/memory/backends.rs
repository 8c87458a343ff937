//! A store accepts the tokens of one lock back end, and can be moved to another.

use std::sync::Arc;

use redfence::memory::{BackendId, StoreError, Written};
use redfence_testing::live;

use crate::case::{applied, conflict, fence_of, fenced, fenced_read, read, set, value_at, write};
use crate::fixture::{Fixture, StoreKind};

fn assert_other_backend(
    result: &Result<impl std::fmt::Debug, StoreError>,
    expected_stored: &str,
    expected_shown: &str,
) {
    let is_expected = matches!(result, Err(StoreError::OtherBackend { stored, shown })
        if stored.as_str() == expected_stored && shown.as_str() == expected_shown);
    assert!(is_expected, "{result:?}");
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn the_first_token_sets_the_back_end(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (one, two) = (fixture.open().await, fixture.open().await);
    assert_eq!(write(&*one, "k", set(b"x", 1)).await, applied(1));
    assert_eq!(one.backend().await.expect("a reply"), None);
    assert_eq!(one.read("k", Some(&fence_of("a", 1))).await.expect("a reply"), value_at(b"x", 1));
    assert_eq!(two.backend().await.expect("a reply"), Some(BackendId::new("a")));
    // The back end applies to all keys of the store.
    assert_other_backend(&two.read("other", Some(&fence_of("b", 9))).await, "a", "b");
    assert_other_backend(&two.write("k", set(b"y", 2).under(&fence_of("b", 9))).await, "a", "b");
    assert_other_backend(&two.write("k", set(b"y", 2).under(&fence_of("", 9))).await, "a", "");
    assert_eq!(read(&*one, "k").await, value_at(b"x", 1));
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn only_one_of_two_racing_back_ends_is_accepted(kind: StoreKind) {
    for round in 0..5_u32 {
        let fixture = Fixture::start(kind).await;
        let sent = ["a", "b"].map(|name| (name, format!("key {round} {name}")));
        let mut results = Vec::new();
        for (name, key) in sent {
            let store = fixture.open().await;
            results.push(tokio::spawn(async move {
                store.write(&key, set(b"x", 1).under(&fence_of(name, 1))).await
            }));
        }
        let mut admitted = 0;
        for result in results {
            admitted +=
                u32::from(matches!(result.await.expect("it ends"), Ok(Written::Applied { version: 1 })));
        }
        assert_eq!(admitted, 1, "round {round}");
    }
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_store_is_moved_to_another_back_end(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (store, other) = (fixture.open().await, fixture.open().await);
    let (old, new) = (fence_of("old", 1000), fence_of("new", 3));
    assert_eq!(write(&*store, "k", set(b"x", 1).under(&old)).await, applied(1));
    assert_eq!(write(&*store, "gone", set(b"x", 1).under(&old)).await, applied(1));
    assert_eq!(write(&*store, "gone", redfence::memory::Change::remove()).await, applied(2));
    for _ in 0..2 {
        store.change_backend(&old.backend, &new.backend).await.expect("it is moved");
    }
    assert_eq!(other.backend().await.expect("a reply"), Some(new.backend.clone()));
    // Old holders are refused. The recorded tokens were reset, so the new back end's smaller ones are
    // accepted.
    assert_other_backend(&other.write("k", set(b"late", 2).under(&old)).await, "new", "old");
    assert_other_backend(&other.read("k", Some(&old)).await, "new", "old");
    assert_eq!(other.read("k", Some(&new)).await.expect("a reply"), value_at(b"x", 1));
    assert_eq!(other.read("k", Some(&fence_of("new", 2))).await.expect("a reply"), fenced_read(3));
    assert_eq!(write(&*other, "gone", set(b"y", 2).under(&fence_of("new", 1))).await, applied(3));
    assert_eq!(write(&*other, "gone", set(b"z", 3).under(&fence_of("new", 0))).await, fenced(1));
    // Values, versions and operations stay.
    assert_eq!(write(&*other, "k", set(b"x", 1)).await, applied(1));
    assert_eq!(write(&*other, "k", set(b"y", 4).expecting(0)).await, conflict(b"x", 1));
    assert_eq!(write(&*other, "k", set(b"y", 4).expecting(1)).await, applied(2));
    // Moving back does not restore the earlier recorded tokens.
    store.change_backend(&new.backend, &old.backend).await.expect("it is moved");
    assert_eq!(store.read("k", Some(&fence_of("old", 1))).await.expect("a reply"), value_at(b"y", 2));
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_back_end_change_must_name_the_current_back_end(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let [a, b, c] = ["a", "b", "c"].map(BackendId::new);
    // A store that has seen no token accepts any `from`.
    store.change_backend(&a, &b).await.expect("it is moved");
    assert_other_backend(&store.change_backend(&a, &c).await, "b", "a");
    assert_other_backend(&store.read("k", Some(&fence_of("a", 1))).await, "b", "a");
    store.change_backend(&c, &b).await.expect("it is there already");
    assert_eq!(store.backend().await.expect("a reply"), Some(b));
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_reset_forgets_tokens_and_can_be_resumed(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    store.reset_tokens().await.expect("nothing to reset");
    assert_eq!(store.backend().await.expect("a reply"), None);
    let (old, new) = (fence_of("etcd", 1000), fence_of("etcd", 3));
    assert_eq!(write(&*store, "k", set(b"x", 1).under(&old)).await, applied(1));
    assert_eq!(store.read("k", Some(&new)).await.expect("a reply"), fenced_read(1000));
    store.reset_tokens().await.expect("reset");
    assert_eq!(store.read("k", Some(&new)).await.expect("a reply"), value_at(b"x", 1));
    // Simulate a reset that failed after its first step.
    store
        .change_backend(&new.backend, &BackendId::new("etcd+interrupted-reset-tokens"))
        .await
        .expect("moved");
    store.reset_tokens().await.expect("resumed");
    assert_eq!(store.read("k", Some(&fence_of("etcd", 1))).await.expect("a reply"), value_at(b"x", 1));
}

/// Holders of both back ends write while the store is moved. No write under the old back end may follow one
/// under the new.
#[live(multi_thread, on = StoreKind::ALL)]
async fn a_back_end_change_is_atomic_for_concurrent_writers(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let stores = [fixture.open().await, fixture.open().await, fixture.open().await];
    let (old, new) = (BackendId::new("old"), BackendId::new("new"));
    stores[2].read("k", Some(&fence_of("old", 1))).await.expect("a reply");
    let writers = [("old", 0), ("new", 1), ("old", 1), ("new", 0)].map(|(name, store)| {
        let store = Arc::clone(&stores[store]);
        tokio::spawn(async move {
            let (mut versions, fence) = (Vec::new(), fence_of(name, 5));
            // A writer stops after 40 writes or, under the old back end, at its first refusal.
            while versions.len() < 40 {
                let change = redfence::memory::Change::set(name.as_bytes()).under(&fence);
                match store.write("k", change).await {
                    Ok(Written::Applied { version }) => versions.push(version),
                    Err(StoreError::OtherBackend { .. }) if name == "old" => break,
                    // Without a pause, these writers could keep SQLite's write lock from the mover.
                    Err(StoreError::OtherBackend { .. }) => {
                        tokio::time::sleep(std::time::Duration::from_millis(1)).await
                    }
                    other => panic!("{other:?}"),
                }
            }
            (name, versions)
        })
    });
    let mover = tokio::spawn({
        let store = Arc::clone(&stores[2]);
        async move { store.change_backend(&old, &new).await }
    });
    mover.await.expect("it ends").expect("it is moved");
    let (mut last_old, mut first_new) = (0, u64::MAX);
    for writer in writers {
        match writer.await.expect("it ends") {
            ("old", versions) => last_old = last_old.max(versions.last().copied().unwrap_or(0)),
            (_, versions) => first_new = first_new.min(versions[0]),
        }
    }
    assert!(last_old < first_new, "{last_old} by an old holder, {first_new} by a new one");
}
