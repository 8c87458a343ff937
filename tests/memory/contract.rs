//! The public conformance suite, on the built-in stores and on one with only the required methods.

use std::assert_matches;
use std::time::Duration;

use async_trait::async_trait;
use redfence::memory::{
    Change, Expiry, Fence, Fetch, Filter, InProcessStore, Put, Query, Read, Store, StoreError, StoreOptions,
    StoreUrl, Written, conformance, new_operation,
};
use serde_json::json;

use crate::case::{StoreResult, set, write};
use crate::fixture::{Fixture, PREFIX, STORE_TIMEOUT, StoreKind};
use crate::support::{live, store_wrapper};

#[live(multi_thread, on = StoreKind::ALL)]
async fn passes_the_conformance_suite(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let report = conformance::run(&*fixture.open().await).await.expect("it conforms");
    let may_skip = |case: &&str| *case == "vector_search" && StoreKind::REMOTE.contains(&kind);
    assert!(report.skipped.iter().all(may_skip), "{report:?}");
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn writes_reclaim_expired_values(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let puts = ["a", "b", "c"].map(|key| Put::set(key, b"").expiry(Expiry::After(Duration::from_millis(1))));
    store.commit(&puts, new_operation()).await.expect("a reply");
    tokio::time::sleep(Duration::from_millis(20)).await;
    write(&*store, "other", set(b"", 1)).await;
    assert_eq!(store.purge_expired(9).await.expect("a reply"), 0);
}

#[live(multi_thread, on = StoreKind::PERSISTENT)]
async fn existing_only_creates_nothing(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let url: StoreUrl = fixture.url(kind).parse().expect("a URL");
    let options = StoreOptions::default().timeout(STORE_TIMEOUT).existing_only();
    for _ in 0..2 {
        let absent = url.open_with(PREFIX, &options).await;
        assert_matches!(absent, Err(StoreError::NotCreated { .. }));
    }
    drop(fixture.open().await);
    url.open_with(PREFIX, &options).await.expect("it exists").check().await.expect("it is ready");
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn a_page_reads_only_its_own_keys(_: StoreKind) {
    let server = crate::support::Options::new().start();
    let store = redfence::memory::RedisStore::open_within(&server.url(), PREFIX, STORE_TIMEOUT)
        .await
        .expect("it opens");
    let keys: Vec<_> = (0..1500).map(|number| format!("{number:04}")).collect();
    let puts: Vec<_> = keys.iter().map(|key| Put::set(key, b"")).collect();
    store.commit(&puts, new_operation()).await.expect("a reply");
    let before = server.calls("hmget");
    assert_eq!(store.keys("", Some("0700"), 2).await.expect("keys"), ["0701", "0702"]);
    assert_eq!((server.calls("hmget") - before, server.calls("hkeys")), (3, 0));
    assert_eq!(store.keys("", None, usize::MAX).await.expect("keys"), keys);
    assert_eq!(store.search(&Query::prefix("").text("1499")).await.expect("a page").entries.len(), 1);
}

#[live(multi_thread, on = [StoreKind::InProcess])]
async fn bad_filters_are_explained(_: StoreKind) {
    for (filter, problem) in [
        (json!([]), "JSON object"),
        (json!({"a": {"$regex": "x"}}), "\"$regex\" is unknown"),
        (json!({"a": {"$in": 1}}), "an array"),
        (json!({"a": {"$gt": null}}), "a number or a string"),
        (json!({"$eq": 1}), "a field"),
    ] {
        let error = Filter::parse(&filter).expect_err("invalid").to_string();
        assert!(error.contains(problem), "{filter}: {error}");
    }
}

#[live(multi_thread, on = [StoreKind::InProcess])]
async fn the_suite_accepts_a_minimal_store_and_rejects_faulty_ones(_: StoreKind) {
    let run = async |fault| conformance::run(&MinimalStore(InProcessStore::default(), fault)).await;
    let report = run("").await.expect("it conforms");
    assert!(report.passed.contains(&"filters") && report.skipped.contains(&"atomicity"), "{report:?}");
    for fault in ["versions", "fencing", "deduplication", "outdated_reads", "pages"] {
        assert_eq!(run(fault).await.expect_err(fault).case, fault);
    }
}

/// A store with only the required methods, and a bug that the named conformance case must detect.
#[derive(Debug)]
struct MinimalStore(InProcessStore, &'static str);

#[store_wrapper(inner = self.0)]
#[async_trait]
impl Store for MinimalStore {
    async fn read(&self, key: &str, fence: Option<&Fence>) -> StoreResult<Read<Vec<u8>>> {
        if let (Some(fence), "outdated_reads") = (fence, self.1) {
            // A renewal records the token, but not the version.
            return match self.0.fetch(key, Fetch::default().under(fence).renewing(Duration::ZERO)).await? {
                Read::Fenced { seen } => Ok(Read::Fenced { seen }),
                _ => self.0.read(key, None).await,
            };
        }
        self.0.read(key, fence.filter(|_| self.1 != "fencing")).await
    }

    async fn write(&self, key: &str, change: Change<'_>) -> StoreResult<Written<Vec<u8>>> {
        let change = match self.1 {
            "versions" => Change { expected: None, ..change },
            "deduplication" => change.by(new_operation()),
            _ => change,
        };
        self.0.write(key, change).await
    }

    async fn keys(&self, prefix: &str, after: Option<&str>, limit: usize) -> StoreResult<Vec<String>> {
        self.0.keys(prefix, after.filter(|_| self.1 != "pages"), limit).await
    }
}
