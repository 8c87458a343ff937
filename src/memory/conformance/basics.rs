//! Cases for the methods that every store must implement.

use std::time::Duration;

use futures_util::future::try_join_all;
use redfence_proto::memory::fencing::successor;

use super::{CaseResult, fence};
use crate::memory::{
    BackendId, Change, Fence, Fetch, MAX_KEY_BYTES, MAX_VALUE_BYTES, REMEMBERED, Read, Store, StoreError,
    Written,
};

pub(super) async fn starts_empty(store: &dyn Store) -> CaseResult {
    expect!(store.keys("", None, 1).await?.len(), 0);
    expect!(store.backend().await? => None);
    Ok(store.ready().await?)
}

pub(super) async fn versions(store: &dyn Store) -> CaseResult {
    let key = "versions";
    let value = b"\0\xff".to_vec();
    expect!(store.write(key, Change::set(b"").expecting(1)).await? => Written::Missing { version: 0 });
    expect!(store.write(key, Change::set(&value).expecting(0)).await? => Written::Applied { version: 1 });
    expect!(store.write(key, Change::remove().expecting(0)).await?, Written::Conflict { value, version: 1 });
    expect!(store.write(key, Change::remove()).await? => Written::Applied { version: 2 });
    expect!(store.read(key, None).await? => Read::Missing { version: 2 });
    store.write(key, Change::set(b"")).await?;
    expect!(store.read(key, None).await?, Read::Value { value: Vec::new(), version: 3 });
    store.forget(key).await?;
    expect!(store.read(key, None).await? => Read::Missing { version: 0 });
    Ok(())
}

pub(super) async fn fencing(store: &dyn Store) -> CaseResult {
    let key = "fencing";
    for token in [9, 1 << 53, (1 << 63) - 1, u64::MAX - 2] {
        let [old, reader, writer] = [token, token + 1, token + 2].map(fence);
        store.read(key, Some(&reader)).await?;
        expect!(
            store.write(key, Change::set(b"").under(&old)).await?,
            Written::Fenced { seen: reader.token }
        );
        expect!(store.write(key, Change::set(b"").under(&reader)).await? => Written::Applied { .. });
        store.write(key, Change::remove().under(&writer)).await?;
        expect!(store.read(key, Some(&reader)).await?, Read::Fenced { seen: writer.token });
    }
    Ok(())
}

/// A holder that has read a key cannot overwrite another writer's later change.
pub(super) async fn outdated_reads(store: &dyn Store) -> CaseResult {
    outdated_reads_under(store, "outdated/unnamed", fence).await?;
    outdated_reads_under(store, "outdated/named", |token| fence(token).for_lock("lock")).await
}

async fn outdated_reads_under(store: &dyn Store, key: &str, holder_of: fn(u64) -> Fence) -> CaseResult {
    let other = || Change::set(b"other");
    let renewal = Fetch::default().renewing(Duration::ZERO);
    let holders = [10, 20, 30, 40, 50].map(holder_of);

    // Its own writes do not outdate a holder's read.
    let holder = &holders[0];
    store.read(key, Some(holder)).await?;
    expect!(store.write(key, Change::remove().under(holder)).await? => Written::Applied { version: 1 });
    expect!(store.write(key, Change::remove().under(holder)).await? => Written::Applied { version: 2 });

    // Any other writer's change does. A renewal is no read, and the refusal is final.
    for (index, change) in [other().expecting(2), other(), Change::remove()].into_iter().enumerate() {
        let holder = &holders[index];
        let seen = successor(holder.token);
        store.read(key, Some(holder)).await?;
        expect!(store.write(key, change).await? => Written::Applied { .. });
        store.fetch(key, renewal.under(holder)).await?;
        expect!(store.write(key, Change::remove().under(holder)).await?, Written::Fenced { seen });
        expect!(store.read(key, Some(holder)).await?, Read::Fenced { seen });
    }

    // A holder that reads again may write.
    let holder = &holders[3];
    store.read(key, Some(holder)).await?;
    store.write(key, other()).await?;
    store.read(key, Some(holder)).await?;
    expect!(store.write(key, Change::remove().under(holder)).await? => Written::Applied { version: 7 });

    // A holder that has never read overwrites, even after a renewal or a write of its own.
    let holder = &holders[4];
    store.fetch(key, renewal.under(holder)).await?;
    for version in [9, 11] {
        store.write(key, other()).await?;
        expect!(store.write(key, Change::remove().under(holder)).await?, Written::Applied { version });
    }
    Ok(())
}

pub(super) async fn deduplication(store: &dyn Store) -> CaseResult {
    let key = "deduplication";
    let old = fence(1);
    let first = Change::set(b"first").expecting(0).under(&old);
    store.write(key, first).await?;
    store.read(key, Some(&fence(2))).await?;
    for _ in 1..REMEMBERED {
        store.write(key, Change::set(b"later")).await?;
    }
    expect!(store.write(key, first).await? => Written::Applied { version: 1 });
    expect!(
        store.read(key, None).await?,
        Read::Value { value: b"later".to_vec(), version: REMEMBERED as u64 }
    );
    Ok(())
}

pub(super) async fn concurrent_writers(store: &dyn Store) -> CaseResult {
    for version in 0..5 {
        let writes = (0..8).map(|_| store.write("concurrent", Change::set(b"").expecting(version)));
        let outcomes = try_join_all(writes).await?;
        expect!(outcomes.iter().filter(|outcome| matches!(outcome, Written::Applied { .. })).count(), 1);
    }
    Ok(())
}

pub(super) async fn bad_input(store: &dyn Store) -> CaseResult {
    for key in ["", "a\0", &"k".repeat(MAX_KEY_BYTES + 1)] {
        expect!(store.read(key, None).await => Err(StoreError::Key { .. }));
        expect!(store.write(key, Change::set(b"")).await => Err(StoreError::Key { .. }));
    }
    let large = vec![0; MAX_VALUE_BYTES + 1];
    expect!(store.write("large", Change::set(&large)).await => Err(StoreError::TooLarge { .. }));
    Ok(())
}

pub(super) async fn backend_change(store: &dyn Store) -> CaseResult {
    let key = "backend";
    let old = fence(9).for_lock("lock");
    let new = Fence::new(BackendId::new("other"), fence(1).token).for_lock("lock");
    store.write(key, Change::set(b"").under(&fence(8))).await?;
    store.read(key, Some(&old)).await?;
    expect!(store.read(key, Some(&new)).await => Err(StoreError::OtherBackend { .. }));
    store.change_backend(&old.backend, &new.backend).await?;
    expect!(store.read(key, Some(&new)).await? => Read::Value { version: 1, .. });
    expect!(store.write(key, Change::remove().under(&old)).await => Err(StoreError::OtherBackend { .. }));
    Ok(())
}
