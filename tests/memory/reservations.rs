//! Reservations together with the recorded tokens of several locks (R9).

use std::time::Duration;

use redfence::memory::{BackendId, Committed, Fetch, Put, Store, new_operation};
use redfence_testing::live;

use crate::case::{applied, fence, fenced, read, set, value_at, write};
use crate::fixture::{Fixture, StoreKind};

const HOUR: Duration = Duration::from_secs(3600);

async fn is_reserved(store: &dyn Store) -> bool {
    let committed = store.commit(&[Put::check("k").yielding()], new_operation()).await.expect("a reply");
    committed == Committed::Reserved { index: 0 }
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_renewal_does_not_make_a_stale_token_current(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let (a, b) = (fence(5).for_lock("a"), fence(3).for_lock("b"));
    let under_a = Fetch::default().under(&a);
    store.fetch("k", under_a.renewing(HOUR)).await.expect("a reply");
    assert!(is_reserved(&*store).await);
    assert_eq!(write(&*store, "k", set(b"b", 1).under(&b)).await, applied(1));
    for span in [HOUR, Duration::ZERO] {
        store.fetch("k", under_a.renewing(span)).await.expect("a reply");
        assert!(!is_reserved(&*store).await);
    }
    assert_eq!(write(&*store, "k", set(b"a", 2).under(&a)).await, fenced(6));
    assert_eq!(read(&*store, "k").await, value_at(b"b", 1));
}

/// After the change of back end, the key has neither a value nor a recorded token, only its reservation.
#[live(multi_thread, on = StoreKind::ALL)]
async fn a_reservation_survives_a_back_end_change(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (store, holder) = (fixture.open().await, fence(1).for_lock("a"));
    store.fetch("k", Fetch::default().under(&holder).reserving(HOUR)).await.expect("a reply");
    store.change_backend(&holder.backend, &BackendId::new("etcd")).await.expect("it is moved");
    for attempt in 0..2 {
        assert!(is_reserved(&*store).await, "attempt {attempt}");
    }
}
