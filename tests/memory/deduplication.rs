//! A resent write is applied only once, even after later writes or a crash.

use redfence::memory::{Change, Operation, REMEMBERED, Read, Store};
use redfence_testing::live;

use crate::case::{applied, conflict, fence, fenced, read, set, value_at, write};
use crate::child::{Child, sequence_write};
use crate::fixture::{Fixture, StoreKind};

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_resent_write_is_applied_once(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (one, two) = (fixture.open().await, fixture.open().await);
    let change = set(b"mine", 1);
    for store in [&one, &one, &two] {
        assert_eq!(write(&**store, "k", change).await, applied(1));
    }
    assert_eq!(write(&*two, "k", set(b"theirs", 2).under(&fence(4))).await, applied(2));
    assert_eq!(write(&*one, "k", Change::remove().by(Operation(3))).await, applied(3));
    // The operation ID alone identifies a replay, whatever its token, version or value.
    let old = fence(1);
    for again in [change, change.under(&old), change.expecting(9), Change::remove().by(Operation(1))] {
        assert_eq!(write(&*two, "k", again).await, applied(1));
    }
    assert_eq!(read(&*one, "k").await, Read::Missing { version: 3 });
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn exactly_1024_operations_are_remembered(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let remembered = REMEMBERED as u128;
    for operation_id in 0..remembered {
        write(&*store, "k", set(b"x", operation_id)).await;
    }
    assert_eq!(write(&*store, "k", set(b"x", 0)).await, applied(1), "1023 have come since");
    assert_eq!(write(&*store, "k", set(b"x", remembered)).await, applied(1025));
    assert_eq!(write(&*store, "k", set(b"y", 1).expecting(1)).await, applied(2), "1023 have come since");
    // The oldest operation ID was dropped. An expected version still prevents a second application.
    assert_eq!(write(&*store, "k", set(b"y", 0).expecting(0)).await, conflict(b"x", 1025));
    // Without an expected version, the write is applied again, and its ID displaces the next oldest.
    assert_eq!(write(&*store, "k", set(b"y", 0)).await, applied(1026));
    assert_eq!(write(&*store, "k", set(b"y", 0)).await, applied(1026));
    assert_eq!(write(&*store, "k", set(b"z", 1).expecting(1)).await, conflict(b"y", 1026));
    assert_eq!(write(&*store, "k", set(b"z", 2).expecting(1)).await, applied(3));
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_forgotten_key_restarts_at_version_0(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    write(&*store, "k", set(b"x", 1).under(&fence(6))).await;
    write(&*store, "other", set(b"x", 1)).await;
    for _ in 0..2 {
        store.forget("k").await.expect("forgotten, also twice");
        assert_eq!(read(&*store, "k").await, Read::Missing { version: 0 });
        assert_eq!(store.keys("", None, 9).await.expect("a reply"), ["other"]);
    }
    assert_eq!(write(&*store, "k", set(b"y", 1).under(&fence(5)).expecting(0)).await, applied(1));
    assert!(store.forget("").await.is_err());
}

#[live(multi_thread, on = StoreKind::PERSISTENT)]
async fn a_server_crash_loses_no_acknowledged_write(kind: StoreKind) {
    let mut fixture = Fixture::start_dedicated(kind).await;
    assert_writes_survive_a_crash(&mut fixture).await;
}

pub(crate) async fn assert_writes_survive_a_crash(fixture: &mut Fixture) {
    // A crash must not undo the store's creation, so that only the writes are at stake.
    drop(fixture.open().await);
    fixture.commit_asynchronously();
    let store = fixture.open().await;
    assert_eq!(write(&*store, "k", set(b"x", 1).under(&fence(6))).await, applied(1));
    // Token 7 is recorded only by a read.
    assert_eq!(store.read("k", Some(&fence(7))).await.expect("a reply"), value_at(b"x", 1));
    drop(store);
    fixture.crash_and_restart().await;
    let store = fixture.open().await;
    assert_eq!(write(&*store, "k", set(b"x", 1).under(&fence(6))).await, applied(1));
    assert_eq!(
        write(&*store, "k", set(b"y", 2).under(&fence(6))).await,
        fenced(7),
        "the crash lost a commit"
    );
    assert_eq!(store.backend().await.expect("a reply"), Some(fence(0).backend));
    assert_eq!(store.keys("", None, 9).await.expect("a reply"), ["k"]);
}

/// Kills a writing process ten times. Each write must be applied fully or not at all, and be safe to resend.
#[live(multi_thread, on = StoreKind::PERSISTENT)]
async fn a_killed_writer_leaves_no_partial_write(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let mut acknowledged = 0;
    for round in 0..10_u64 {
        let mut child = Child::start(&format!("go-on {}", acknowledged + 1), kind, &fixture);
        for _ in 0..=(round * 3) {
            acknowledged = child.next_number();
        }
        acknowledged = child.kill().unwrap_or(acknowledged);
        let store = fixture.open().await;
        let (value, version) = read_sequence(&*store, acknowledged).await;
        assert_eq!(value, version, "the change is there with its version, or not at all");
        // The child's next write may or may not have been applied. Resending it gives the same result either
        // way.
        let (next, text) = (acknowledged + 1, (acknowledged + 1).to_string());
        assert_eq!(write(&*store, "k", sequence_write(next, &text)).await, applied(next));
        assert_eq!(read(&*store, "k").await, value_at(text.as_bytes(), next));
        acknowledged = next;
    }
}

/// Returns the stored number and its version, which can be one write ahead of the last that the child
/// reported.
async fn read_sequence(store: &dyn Store, acknowledged: u64) -> (u64, u64) {
    match read(store, "k").await {
        Read::Value { value, version } => {
            assert!(version == acknowledged || version == acknowledged + 1, "{version} after {acknowledged}");
            (crate::race::parse_number(&value), version)
        }
        other => panic!("{other:?} after {acknowledged}"),
    }
}
