//! Looking at locks from outside: who holds them, all that are held, and breaking one by hand.

use redfence::DistributedLock;
use redfence::lock::{LockState, Overview};

use crate::backends::service::{Kind, NAME, SOON, Service, TTL, acquire, ms, on, on_each, release};
use crate::backends::support::{Live, Stopwatch};

pub(crate) fn tests() -> Vec<Live> {
    [
        on_each![a_holder_says_who_it_is_and_is_listed, a_broken_lock_goes_to_the_next_with_a_larger_token,],
        on![PgBouncer =>
            a_holder_says_who_it_is_and_is_listed,
        ],
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Waits until the holder has said who it is.
async fn labelled(locks: &DistributedLock, text: &str) -> Overview {
    let watch = Stopwatch::start();
    loop {
        let seen = Overview::of(&locks.inspect(NAME).await.expect("a name"), locks.quorum());
        if seen.label.as_ref().is_some_and(|label| label.text == text) {
            return seen;
        }
        assert!(watch.elapsed() < SOON, "still {seen:?}");
        tokio::time::sleep(ms(20)).await;
    }
}

async fn a_holder_says_who_it_is_and_is_listed(kind: Kind) {
    let service = Service::start(kind, 1);
    let (named, other) =
        (service.builder().label("import on db-7").build().expect("a lock"), service.locks());
    let prefixed = service.builder().prefix("jobs/").build().expect("a lock");
    let guard = acquire(&named).await;
    assert_eq!(labelled(&other, "import on db-7").await.state, LockState::Held);
    // The label must survive a renewal.
    guard.extend(TTL).await.expect("held");
    let elsewhere = prefixed.acquire_timeout("b", SOON).await.expect("free");

    let listing = other.list().await;
    assert!(listing.failed.is_empty());
    assert_eq!(listing.locks.keys().collect::<Vec<_>>(), [NAME, "jobs/b"]);
    let label = listing.locks[NAME].label.as_ref().expect("a label");
    assert_eq!(label.text, "import on db-7");
    assert_eq!(prefixed.list().await.locks.keys().collect::<Vec<_>>(), ["b"]);

    // The label is no part of the owner value.
    let report = other.release_owner(NAME, guard.owner()).await.expect("a name");
    assert_eq!(report.count(|answer| *answer == redfence::lock::report::NodeAnswer::Released), 1, "{report}");
    release(elsewhere).await;
    assert!(other.list().await.locks.is_empty());
}

async fn a_broken_lock_goes_to_the_next_with_a_larger_token(kind: Kind) {
    let service = Service::start(kind, 1);
    let (stuck, ops) = (service.builder().label("stuck").build().expect("a lock"), service.locks());
    let guard = stuck.lock(NAME).timeout(SOON).auto_extend(true).acquire().await.expect("free");
    labelled(&ops, "stuck").await;
    let broken = ops.break_lock(NAME, "it hangs").await.expect("a name");
    assert!(broken.token > guard.token(), "{broken:?} after {:?}", guard.token());
    guard.lost().await;
    release(acquire(&ops).await).await;
}
