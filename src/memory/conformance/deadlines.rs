//! Writers and holders at the end of a value's TTL.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::try_join;

use super::{CaseResult, fence, put};
use crate::memory::{Change, Committed, Expiry, Put, Read, Store, StoreError, Written};

const TTL: Duration = Duration::from_millis(8);
const ROUNDS: u64 = 24;

/// An expiry is no other writer's change, and does not hide one.
pub(super) async fn reads_before_an_expiry(store: &dyn Store) -> CaseResult {
    let key = "deadline/read";
    let holder = fence(1).for_lock("lock");
    let expired = Put::set(key, b"").expiry(Expiry::At(UNIX_EPOCH));
    // The value that the holder has read expires, then its own, and then another writer's.
    put(store, Put::set(key, b"").expiry(Expiry::After(TTL))).await?;
    store.read(key, Some(&holder)).await?;
    tokio::time::sleep(3 * TTL).await;
    expect!(put(store, expired.under(&holder)).await?, Committed::fresh(vec![3]));
    expect!(put(store, Put::set(key, b"").under(&holder)).await?, Committed::fresh(vec![5]));
    put(store, expired).await?;
    expect!(
        put(store, Put::remove(key).under(&holder)).await?,
        Committed::Fenced { index: 0, seen: fence(2).token }
    );
    Ok(())
}

/// One writer replaces a value as it expires, and another creates it once a read finds none. A store passes
/// whichever comes first, but it must give version 2 to only one of the write and the expiry.
pub(super) async fn updates_at_an_expiry(store: &dyn Store) -> CaseResult {
    for round in 0..ROUNDS {
        let key = &format!("deadline/{round}");
        put(store, Put::set(key, b"old").expiry(Expiry::After(TTL))).await?;
        // Vary the lead, because the time that a commit takes is unknown.
        tokio::time::sleep(TTL - Duration::from_millis(1 + round % 6)).await;
        let has_ended = AtomicBool::new(false);
        let replace = async {
            let written = store.write(key, Change::set(b"replaced").expecting(1)).await;
            has_ended.store(true, Ordering::Relaxed);
            written
        };
        let (replaced, read) = try_join(replace, read_next_version(store, key, &has_ended)).await?;
        if replaced == (Written::Applied { version: 2 }) {
            expect!(read, Read::Value { value: b"replaced".to_vec(), version: 2 });
        } else {
            expect!((replaced, read) => (Written::Missing { version: 2 }, Read::Missing { version: 2 }));
            expect!(store.write(key, Change::set(b"new").expecting(2)).await? => Written::Applied { version: 3 });
        }
    }
    Ok(())
}

/// Reads until version 1 is gone, which it must be once the writer has ended.
async fn read_next_version(
    store: &dyn Store,
    key: &str,
    writer_has_ended: &AtomicBool,
) -> Result<Read<Vec<u8>>, StoreError> {
    loop {
        let is_last = writer_has_ended.load(Ordering::Relaxed);
        let read = store.read(key, None).await?;
        if is_last || !matches!(read, Read::Value { version: 1, .. }) {
            return Ok(read);
        }
        tokio::task::yield_now().await;
    }
}
