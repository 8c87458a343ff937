//! The features of `Capabilities::transactions`.

use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::try_join_all;

use super::{CaseResult, entry, fence, found, put};
use crate::memory::{
    Committed, Entry, Expiry, Fetch, Put, Query, RESERVED, Read, Store, StoreError, new_operation,
};

const HOUR: Duration = Duration::from_hours(1);
/// Long enough for a store's clock to advance.
const TICK: Duration = Duration::from_millis(20);

pub(super) async fn atomicity(store: &dyn Store) -> CaseResult {
    let a = "atomic/a";
    let b = "atomic/b";
    let c = "atomic/c";
    let operation = new_operation();
    let old = fence(1);
    let new = fence(2);
    put(store, Put::set(b, b"old").under(&new)).await?;
    let conflict = Committed::Conflict { index: 1, version: 1, value: Some(b"old".to_vec()) };
    expect!(
        store
            .commit(&[Put::set(c, b""), Put::check(b).expecting(0), Put::check(a).expecting(1)], operation)
            .await?,
        conflict
    );
    let stale = [Put::set(a, b""), Put::forget(b).under(&old)];
    expect!(store.commit(&stale, operation).await?, Committed::Fenced { index: 1, seen: new.token });
    expect!(found(store, Query::prefix("atomic/")).await?, "b");

    let puts = [Put::forget(b).expecting(1), Put::set(c, b"").receipt(b"\0paid"), Put::set(a, b"")];
    expect!(store.commit(&puts, operation).await?, Committed::fresh(vec![0, 1, 1]));
    let replay = Committed::Applied { versions: vec![0, 1, 1], replayed: true, receipt: b"\0paid".to_vec() };
    expect!(store.commit(&puts, operation).await?, replay);
    expect!(store.read(b, Some(&old)).await? => Read::Missing { version: 0 });
    expect!(store.commit(&[], operation).await?, Committed::fresh(Vec::new()));
    Ok(())
}

pub(super) async fn concurrent_commits(store: &dyn Store) -> CaseResult {
    for version in 0..5 {
        let [a, b] = ["pair/a", "pair/b"].map(|key| Put::set(key, b"").expecting(version));
        let orders = [[a, b], [b, a], [a, b], [b, a]];
        let commits: Vec<_> = orders.iter().map(|puts| store.commit(puts, new_operation())).collect();
        let mut outcomes = try_join_all(commits).await?;
        outcomes.retain(|outcome| !matches!(outcome, Committed::Conflict { index: 0, .. }));
        expect!(outcomes, [Committed::fresh(vec![version + 1; 2])]);
    }
    Ok(())
}

pub(super) async fn marks_per_lock(store: &dyn Store) -> CaseResult {
    // The lock, its token, and the token that rejects it.
    let accesses = [
        (Some("own"), 5, None),
        (Some("unrelated"), 50, None),
        (Some("own"), 6, None),
        (Some("own"), 5, Some(6)),
        (None, 49, Some(50)),
        (None, 50, None),
        (Some("own"), 7, Some(50)),
    ];
    for (lock, token, rejected) in accesses {
        let shown = lock.map_or(fence(token), |lock| fence(token).for_lock(lock));
        let seen = rejected.map(|token| fence(token).token);
        expect!(
            store.read("marks/read", Some(&shown)).await?,
            seen.map_or(Read::Missing { version: 0 }, |seen| Read::Fenced { seen })
        );
        let expected = seen.map_or(Committed::fresh(vec![0]), |seen| Committed::Fenced { index: 0, seen });
        expect!(put(store, Put::check("marks/commit").under(&shown)).await?, expected);
    }
    Ok(())
}

pub(super) async fn stale_locks(store: &dyn Store) -> CaseResult {
    let [a, next, b] = [(5, "a"), (6, "a"), (50, "b")].map(|(token, lock)| fence(token).for_lock(lock));
    let write = Put::set("stale", b"");
    store.read("stale", Some(&a)).await?;
    store.read("stale", Some(&b)).await?;
    expect!(put(store, write.under(&b)).await?, Committed::fresh(vec![1]));
    expect!(put(store, write.under(&a).expecting(0)).await? => Committed::Conflict { .. });
    for _ in 0..2 {
        expect!(put(store, write.under(&a)).await?, Committed::Fenced { index: 0, seen: next.token });
    }
    // After another lock's write, a holder needs a new token, an expected version or a read to write again.
    expect!(put(store, write.under(&next)).await?, Committed::fresh(vec![2]));
    expect!(put(store, write.under(&b).expecting(2)).await?, Committed::fresh(vec![3]));
    expect!(put(store, write.under(&b)).await?, Committed::fresh(vec![4]));
    store.read("stale", Some(&next)).await?;
    expect!(put(store, write.under(&next)).await?, Committed::fresh(vec![5]));
    Ok(())
}

pub(super) async fn stamped_receipts(store: &dyn Store) -> CaseResult {
    // Reuse the key of the `deduplication` case, because its version is too large for a single byte.
    let last = entry(store, "deduplication").await?;
    let operation = new_operation();
    let puts = [Put::set("stamp", b"").receipt(b"r").stamped(), Put::set(&last.key, b"")];
    store.commit(&puts, operation).await?;
    let versions = vec![1, last.version + 1];
    let receipt = [&b"r"[..], &(last.version + 1).to_be_bytes()].concat();
    expect!(store.commit(&puts, operation).await?, Committed::Applied { versions, replayed: true, receipt });
    Ok(())
}

pub(super) async fn reservations(store: &dyn Store) -> CaseResult {
    let key = "reservation";
    let holder = fence(1);
    let reserve = |span| store.fetch(key, Fetch::default().under(&holder).reserving(span));
    let write = Put::set(key, b"");
    reserve(HOUR).await?;
    expect!(put(store, write).await? => Committed::Applied { .. });
    expect!(put(store, write.yielding()).await? => Committed::Reserved { index: 0 });
    put(store, write.under(&holder)).await?;
    expect!(put(store, write.yielding()).await? => Committed::Applied { .. });
    for span in [Duration::ZERO, Duration::from_millis(1)] {
        reserve(HOUR).await?;
        reserve(span).await?;
        tokio::time::sleep(TICK).await;
        expect!(put(store, write.yielding()).await? => Committed::Applied { .. });
    }
    Ok(())
}

pub(super) async fn metadata(store: &dyn Store) -> CaseResult {
    let key = "meta/a";
    let embeddings = [vec![0.1, -2.5, 0.0], vec![1.0, 2.0, 3.0]];
    put(store, Put::set(key, b"1").embeddings(&embeddings).expiry(Expiry::After(HOUR))).await?;
    let first = entry(store, key).await?;
    expect!(first.embeddings, embeddings);
    expect!((first.ttl, first.expires_at), (Some(HOUR), first.updated_at.map(|time| time + HOUR)));
    let fenced = store.fetch(key, Fetch::default().under(&fence(1)).with_embeddings()).await?;
    expect!(fenced, Read::Value { value: first.clone(), version: 1 });

    tokio::time::sleep(TICK).await;
    put(store, Put::set("meta/b", b"")).await?;
    store.touch(&[key, "meta/b", "meta/absent"]).await?;
    let touched = entry(store, key).await?;
    expect!(touched.expires_at > first.expires_at, true);
    expect!(touched, Entry { expires_at: touched.expires_at, ..first });
    expect!(found(store, Query::prefix("meta/").newest_first()).await?, "ba");

    tokio::time::sleep(TICK).await;
    put(store, Put::set(key, b"2").keeping()).await?;
    let kept = entry(store, key).await?;
    expect!(kept, Entry { value: b"2".to_vec(), version: 2, updated_at: kept.updated_at, ..touched });
    expect!(store.search(&Query::prefix(key).with_embeddings()).await?.entries, [kept]);
    expect!(found(store, Query::prefix("meta/").newest_first().limit(1)).await?, "a+");
    expect!(found(store, Query::prefix("meta/").newest_first().offset(1)).await?, "b");

    put(store, Put::set(key, b"3")).await?;
    let cleared = entry(store, key).await?;
    expect!((cleared.embeddings.len(), cleared.expires_at, cleared.ttl) => (0, None, None));
    Ok(())
}

pub(super) async fn expiry(store: &dyn Store) -> CaseResult {
    let key = "expiry/a";
    put(store, Put::set("expiry/b", b"").expiry(Expiry::After(HOUR))).await?;
    put(store, Put::set(key, b"").under(&fence(2)).expiry(Expiry::After(Duration::from_millis(1)))).await?;
    tokio::time::sleep(TICK).await;
    store.touch(&[key]).await?;
    // Purging changes nothing that a client can see.
    for _ in 0..2 {
        expect!(store.read(key, None).await? => Read::Missing { version: 2 });
        expect!(store.keys("expiry/", None, 1).await?, ["expiry/b"]);
        expect!(found(store, Query::prefix("expiry/").limit(1)).await?, "b");
        expect!(store.count("expiry/").await?, 1);
        store.purge_expired(usize::MAX).await?;
    }
    expect!(store.read(key, Some(&fence(1))).await? => Read::Fenced { .. });
    put(store, Put::set(key, b"").expiry(Expiry::At(UNIX_EPOCH))).await?;
    expect!(put(store, Put::set(key, b"").expecting(3)).await? => Committed::Conflict { version: 4, value: None, .. });
    put(store, Put::set(key, b"").expecting(4).keeping()).await?;
    expect!(entry(store, key).await?.expires_at => None);
    Ok(())
}

pub(super) async fn reserved_keys(store: &dyn Store) -> CaseResult {
    let key = format!("{RESERVED}{}", "k".repeat(2000));
    let visible = store.keys("", None, usize::MAX).await?;
    put(store, Put::set(&key, b"")).await?;
    expect!(store.keys("", None, usize::MAX).await?, visible);
    expect!(store.count("").await?, visible.len() as u64);
    expect!(found(store, Query::prefix(char::MAX)).await?, "");
    expect!(store.keys(RESERVED, None, 9).await?, [key.as_str()]);
    put(store, Put::set(&key, b"").expiry(Expiry::At(UNIX_EPOCH))).await?;
    expect!(store.read(&key, None).await? => Read::Missing { version: 0 });
    expect!(put(store, Put::set(&key, b"").expecting(0)).await?, Committed::fresh(vec![1]));
    Ok(())
}

pub(super) async fn bad_commits(store: &dyn Store) -> CaseResult {
    let good = Put::set("bad/a", b"");
    let bad = Put::set("bad/b", b"");
    for second in [good, bad.expiry(Expiry::After(Duration::ZERO)), bad.expiry(Expiry::After(Duration::MAX))]
    {
        expect!(store.commit(&[good, second], new_operation()).await => Err(StoreError::Invalid { .. }));
    }
    for embedding in [vec![], vec![f32::NAN], vec![f32::INFINITY]] {
        expect!(put(store, bad.embeddings(&[embedding])).await => Err(StoreError::Embedding { .. }));
    }
    expect!(put(store, bad.embeddings(&[vec![1.0], vec![1.0; 2]])).await => Err(StoreError::Dimension { .. }));
    for dimension in [4, 5] {
        expect!(put(store, good.embeddings(&[vec![1.0; dimension]])).await? => Committed::Applied { .. });
        expect!(put(store, bad.embeddings(&[vec![1.0]])).await => Err(StoreError::Dimension { given: 1, .. }));
        put(store, Put::remove(good.key)).await?;
    }
    expect!(store.count("bad/").await?, 0);
    Ok(())
}
