//! A store tells an expiry from a removal, as the specification does.

use std::time::Duration;

use redfence::memory::{Action, Expiry, Put, Read, Store, new_operation};
use redfence_proto::memory::Guarded;

use crate::case::read;
use crate::fixture::{Fixture, StoreKind};
use crate::support::{DEADLINE, eventually_async, live};

#[live(multi_thread, on = StoreKind::ALL)]
async fn only_an_expiry_is_reported_as_one(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let expiring = |ttl| Put::set("k", b"x").expiry(Expiry::After(ttl));
    let brief = expiring(Duration::from_millis(1));
    let puts = [brief, expiring(Duration::from_secs(3600)), Put::set("k", b"x"), Put::remove("k")];
    let mut specification = Guarded::default();
    assert_answers(&*store, &specification).await;
    for put in puts.into_iter().flat_map(|first| puts.map(|second| [first, second])).flatten() {
        store.commit(&[put], new_operation()).await.expect("a reply");
        match put.action {
            Action::Remove => specification.remove(None, None, new_operation()),
            _ => specification.write((), None, None, new_operation()),
        };
        let expires = put.expiry == brief.expiry;
        if expires {
            specification.set_deadline(Some(0));
            specification.expire(0);
            let missing = Read::Missing { version: specification.version() };
            eventually_async(DEADLINE, || async { read(&*store, "k").await == missing }).await;
        }
        assert_eq!(specification.is_expiry(specification.version()), expires);
        assert_answers(&*store, &specification).await;
    }
}

async fn assert_answers(store: &dyn Store, specification: &Guarded<()>) {
    let current = specification.version();
    for version in current.saturating_sub(2)..=current + 1 {
        let answer = store.is_expiry("k", version).await.expect("a reply");
        assert_eq!(answer, specification.is_expiry(version), "version {version} of {current}");
    }
}
