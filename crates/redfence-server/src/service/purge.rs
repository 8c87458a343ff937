//! Drops the store's expired values and operation IDs and the reads of ended claims, and measures what remains of removed keys.

use std::sync::{Arc, Weak};
use std::time::Duration;

use redfence::memory::{SharedMemory, Store, StoreError};

use super::claim_reads;

#[cfg(feature = "serve")]
const REMOVED_KEYS: &str = "redfence_store_removed_keys";

const FIRST_PURGE: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_mins(10);

/// Small enough that other clients' writes get their turn between two batches.
const BATCH_SIZE: usize = 100;

/// Ends after the store is dropped.
pub(super) async fn purge_periodically(store: Weak<dyn Store>) {
    tokio::time::sleep(FIRST_PURGE).await;
    let mut failing = false;
    while let Some(store) = store.upgrade() {
        let purged = purge(&*store).await;
        if let (Err(error), false) = (&purged, failing) {
            tracing::warn!(store = store.name(), error = error.with_causes(), "cannot purge the store");
        }
        failing = purged.is_err();
        if let Err(error) = claim_reads::forget_ended(&SharedMemory::shared(Arc::clone(&store))).await {
            tracing::debug!(
                store = store.name(),
                error = error.with_causes(),
                "cannot drop the reads of ended claims"
            );
        }
        #[cfg(feature = "serve")]
        measure_removed_keys(&*store).await;
        drop(store);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Writes reclaim only a few expired values each, so an idle store would keep the rest.
async fn purge(store: &dyn Store) -> Result<(), StoreError> {
    store.purge_history().await?;
    while store.purge_expired(BATCH_SIZE).await? == BATCH_SIZE {}
    Ok(())
}

#[cfg(feature = "serve")]
async fn measure_removed_keys(store: &dyn Store) {
    match store.count_removed().await {
        Ok(Some(count)) => {
            metrics::describe_gauge!(
                REMOVED_KEYS,
                "Removed or expired keys that keep their versions and tokens."
            );
            metrics::gauge!(REMOVED_KEYS).set(count as f64);
        }
        Ok(None) => {}
        Err(error) => {
            tracing::debug!(store = store.name(), error = error.with_causes(), "cannot count removed keys")
        }
    }
}

#[cfg(test)]
mod tests {
    use redfence::memory::{Expiry, InProcessStore, Put, Read, new_operation};

    use super::*;

    #[tokio::test]
    async fn a_purge_reclaims_every_expired_value() {
        let store = InProcessStore::default();
        let keys: Vec<_> = (0..BATCH_SIZE * 2 + 1).map(|number| number.to_string()).collect();
        let expiry = Expiry::After(Duration::from_millis(1));
        let puts: Vec<_> = keys.iter().map(|key| Put::set(key, b"receipt").expiry(expiry)).collect();
        store.commit(&puts, new_operation()).await.unwrap();
        while matches!(store.read("0", None).await.unwrap(), Read::Value { .. }) {}
        purge(&store).await.unwrap();
        assert_eq!(store.purge_expired(usize::MAX).await.unwrap(), 0);
    }
}
