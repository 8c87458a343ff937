//! A store tells an expiry from a removal, exactly where the fencing rule lets a holder write after either.

use std::time::Duration;

use redfence::memory::{Expiry, Put, Read, Store, new_operation};
use redfence_proto::FencingToken;
use redfence_proto::memory::fencing::{Fencing, LockToken, Reading};

use crate::case::read;
use crate::fixture::{Fixture, StoreKind};
use crate::support::{DEADLINE, eventually_async, live};

const HOLDER: LockToken<'static> = LockToken::unnamed(FencingToken::from_wire(1));

#[live(multi_thread, on = StoreKind::ALL)]
async fn only_an_expiry_is_reported_as_one(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let expiring = |ttl| Put::set("k", b"x").expiry(Expiry::After(ttl));
    let brief = expiring(Duration::from_millis(1));
    let puts = [brief, expiring(Duration::from_secs(3600)), Put::set("k", b"x"), Put::remove("k")];
    let mut version = 0;
    assert_answers(&*store, version, false).await;
    for put in puts.into_iter().flat_map(|first| puts.map(|second| [first, second])).flatten() {
        store.commit(&[put], new_operation()).await.expect("a reply");
        let mut fencing = Fencing::default();
        let expires = put.expiry == brief.expiry;
        version += 1 + u64::from(expires);
        fencing.read_at(version - 1, HOLDER, Reading::Plain, 0).expect("the only token");
        if expires {
            eventually_async(DEADLINE, || async { read(&*store, "k").await == Read::Missing { version } })
                .await;
            fencing.note_expiry(version - 1);
        }
        assert_answers(&*store, version, fencing.read_version(HOLDER.lock) == Some(version)).await;
    }
}

async fn assert_answers(store: &dyn Store, current: u64, is_expiry: bool) {
    for version in current.saturating_sub(2)..=current + 1 {
        let answer = store.is_expiry("k", version).await.expect("a reply");
        assert_eq!(answer, is_expiry && version == current, "version {version} of {current}");
    }
}
