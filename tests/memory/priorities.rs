//! The priority of an update, in every store.

use std::time::Duration;

use redfence::memory::{Committed, Priority, Put, Store, dump, new_operation};

use crate::fixture::{Fixture, StoreKind};
use crate::support::{DEADLINE, eventually_async, live};

const HOUR: Duration = Duration::from_secs(3600);

async fn passes(store: &dyn Store, priority: &Priority) -> bool {
    let committed = store.commit(&[priority.check(), Put::set("k", b"x")], new_operation()).await;
    matches!(committed.expect("no fault"), Committed::Applied { .. })
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_priority_excludes_others_until_it_is_given_up_or_expires(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = &*fixture.open().await;
    let priority = &Priority::of(store, "k").expect("the store has transactions");
    let take = async |name, length| priority.try_take(store, "k", name, length).await.expect("no fault");
    assert!(take(b"a", HOUR).await && take(b"a", HOUR).await);
    assert!(!take(b"b", HOUR).await && !passes(store, priority).await);
    assert_eq!(dump::export(store, "", Vec::new(), drop).await.expect("no fault"), 0);

    priority.give_up(store, b"a").await.expect("no fault");
    assert!(passes(store, priority).await);
    assert!(take(b"b", Duration::from_millis(1)).await);
    eventually_async(DEADLINE, || passes(store, priority)).await;
}
