//! Many writers at once.

use std::sync::Arc;

use redfence::memory::{Change, Read, Store, Written};
use redfence_testing::live;

use crate::case::{applied, fence, read, set, write};
use crate::child::Child;
use crate::fixture::{Fixture, StoreKind};

const WRITERS: u64 = 16;
const INCREMENTS_PER_WRITER: u64 = 10;

/// Increments a number optimistically, retrying after each conflict.
pub(crate) async fn increment(store: &dyn Store, key: &str) {
    let operation_id = redfence::memory::new_operation();
    loop {
        let (number, version) = match read(store, key).await {
            Read::Value { value, version } => (parse_number(&value), version),
            other => (0, version_of_missing(&other)),
        };
        let sum = (number + 1).to_string();
        let change = Change::set(sum.as_bytes()).expecting(version).by(operation_id);
        if let Written::Applied { .. } = write(store, key, change).await {
            return;
        }
    }
}

fn version_of_missing(read: &Read<Vec<u8>>) -> u64 {
    match read {
        Read::Missing { version } => *version,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn parse_number(value: &[u8]) -> u64 {
    std::str::from_utf8(value).expect("text").parse().expect("a number")
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn racing_increments_are_not_lost(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let stores = [fixture.open().await, fixture.open().await, fixture.open().await, fixture.open().await];
    let writers = (0..WRITERS).map(|writer| {
        let store = Arc::clone(&stores[writer as usize % stores.len()]);
        tokio::spawn(async move {
            for _ in 0..INCREMENTS_PER_WRITER {
                increment(&*store, "sum").await;
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("a writer that succeeds");
    }
    let sum = (WRITERS * INCREMENTS_PER_WRITER).to_string();
    let expected = Read::Value { value: sum.into_bytes(), version: WRITERS * INCREMENTS_PER_WRITER };
    assert_eq!(read(&*stores[0], "sum").await, expected);
}

/// A token is accepted until the store has seen a larger one, regardless of time.
#[live(multi_thread, on = StoreKind::ALL)]
async fn racing_holders_write_in_the_order_of_their_tokens(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let stores = [fixture.open().await, fixture.open().await, fixture.open().await];
    let holders = (1..=12_u64).map(|token| {
        let store = Arc::clone(&stores[token as usize % stores.len()]);
        tokio::spawn(write_until_fenced(store, token))
    });
    let mut writes = Vec::new();
    for holder in holders.collect::<Vec<_>>() {
        writes.extend(holder.await.expect("a holder that ends"));
    }
    writes.sort_unstable();
    let versions: Vec<u64> = writes.iter().map(|(version, _)| *version).collect();
    assert_eq!(versions, (1..=writes.len() as u64).collect::<Vec<_>>(), "each version was made once");
    assert!(writes.is_sorted_by_key(|(_, token)| *token), "{writes:?}");
    let last = writes.last().map(|(version, token)| (token.to_string(), *version));
    let (value, version) = last.expect("the largest token is never refused");
    assert_eq!(read(&*stores[0], "k").await, Read::Value { value: value.into_bytes(), version });
}

/// Writes up to eight times, or until the token is rejected. Returns the version and token of each write.
async fn write_until_fenced(store: Arc<dyn Store>, token: u64) -> Vec<(u64, u64)> {
    let (fence, mut writes) = (fence(token), Vec::new());
    for _ in 0..8 {
        if let Read::Fenced { .. } = store.read("k", Some(&fence)).await.expect("a reply") {
            break;
        }
        let value = token.to_string();
        match write(&*store, "k", Change::set(value.as_bytes()).under(&fence)).await {
            Written::Applied { version } => writes.push((version, token)),
            Written::Fenced { seen } => {
                assert!(seen.get() > token);
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    writes
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn concurrent_copies_of_a_write_are_applied_once(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let stores = [fixture.open().await, fixture.open().await];
    for round in 1..=10_u64 {
        let sent = (0..8).map(|copy| {
            let store = Arc::clone(&stores[copy % stores.len()]);
            tokio::spawn(async move { write(&*store, "k", set(b"once", round.into())).await })
        });
        for result in sent.collect::<Vec<_>>() {
            assert_eq!(result.await.expect("a reply"), applied(round));
        }
    }
}

/// A new key has no row to lock, but its writers must still be serialized.
#[live(multi_thread, on = StoreKind::ALL)]
async fn racing_writers_of_a_new_key_are_serialized(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let stores = [fixture.open().await, fixture.open().await];
    for round in 0..20 {
        let key = format!("key {round}");
        let sent = stores.clone().map(|store| {
            let key = key.clone();
            tokio::spawn(async move { write(&*store, &key, Change::set(b"first").expecting(0)).await })
        });
        let [one, two] = sent;
        let mut results = [one.await.expect("a reply"), two.await.expect("a reply")];
        results.sort_by_key(|result| !matches!(result, Written::Applied { .. }));
        assert_eq!(results[0], applied(1));
        assert_eq!(results[1], crate::case::conflict(b"first", 1));
    }
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_second_connection_sees_everything(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (one, two) = (fixture.open().await, fixture.open().await);
    for version in 1..=20_u64 {
        let (writer, reader) = if version % 2 == 0 { (&one, &two) } else { (&two, &one) };
        let value = version.to_string();
        assert_eq!(write(&**writer, "k", Change::set(value.as_bytes())).await, applied(version));
        assert_eq!(read(&**reader, "k").await, crate::case::value_at(value.as_bytes(), version));
    }
}

#[live(multi_thread, on = StoreKind::PERSISTENT)]
async fn a_second_process_sees_everything(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let child = Child::start("count 20", kind, &fixture);
    for _ in 0..20 {
        increment(&*store, "sum").await;
    }
    child.assert_success();
    assert_eq!(read(&*store, "sum").await, crate::case::value_at(b"40", 40));
}
