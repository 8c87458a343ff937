//! Inspecting, listing and breaking locks.

use redfence::DistributedLock;
use redfence::lock::{LockState, Overview};

use crate::backends::service::ServiceKind::{self, Etcd, PgBouncer, Postgres, ZooKeeper};
use crate::backends::service::{NAME, Service, TTL, acquire, release};
use crate::backends::support::{SHORT_DEADLINE, eventually_async, live};

/// Waits until the holder's label is visible.
async fn wait_for_label(locks: &DistributedLock, text: &str) -> Overview {
    eventually_async(SHORT_DEADLINE, async || {
        let overview = Overview::of(&locks.inspect(NAME).await.expect("a name"), locks.quorum());
        let has_label = overview.label.as_ref().is_some_and(|label| label.text == text);
        if has_label { Ok(overview) } else { Err(overview) }
    })
    .await
}

#[live(multi_thread, on = [Etcd, ZooKeeper, Postgres, PgBouncer])]
async fn a_holder_is_listed_with_its_label(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let (holder, other) =
        (service.builder().label("import on db-7").build().expect("a lock"), service.locks());
    let prefixed = service.builder().prefix("jobs/").build().expect("a lock");
    let guard = acquire(&holder).await;
    assert_eq!(wait_for_label(&other, "import on db-7").await.state, LockState::Held);
    // The label must survive a renewal.
    guard.extend(TTL).await.expect("held");
    let prefixed_guard = prefixed.acquire_timeout("b", SHORT_DEADLINE).await.expect("free");

    let listing = other.list().await;
    assert!(listing.failed.is_empty());
    assert_eq!(listing.locks.keys().collect::<Vec<_>>(), [NAME, "jobs/b"]);
    let label = listing.locks[NAME].label.as_ref().expect("a label");
    assert_eq!(label.text, "import on db-7");
    assert_eq!(prefixed.list().await.locks.keys().collect::<Vec<_>>(), ["b"]);

    // A release by owner value works although the entry also holds a label.
    let report = other.release_owner(NAME, guard.owner()).await.expect("a name");
    assert_eq!(report.count(|answer| *answer == redfence::lock::report::NodeAnswer::Released), 1, "{report}");
    release(prefixed_guard).await;
    assert!(other.list().await.locks.is_empty());
}

#[live(multi_thread, on = [Etcd, ZooKeeper, Postgres])]
async fn a_broken_lock_goes_to_the_next_with_a_larger_token(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let (stuck, operator) = (service.builder().label("stuck").build().expect("a lock"), service.locks());
    let guard = stuck.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free");
    wait_for_label(&operator, "stuck").await;
    let broken = operator.admin().break_lock(NAME, "it hangs").await.expect("a name");
    assert!(broken.token > guard.token(), "{broken:?} after {:?}", guard.token());
    guard.lost().await;
    release(acquire(&operator).await).await;
}
