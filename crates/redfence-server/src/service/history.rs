//! Drops the store's expired operation IDs and the reads of ended claims, and measures what remains of removed keys.

use std::sync::{Arc, Weak};
use std::time::Duration;

use redfence::memory::{SharedMemory, Store};

use super::claim_reads;

#[cfg(feature = "serve")]
const REMOVED_KEYS: &str = "redfence_store_removed_keys";

const FIRST_PURGE: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Ends after the store is dropped.
pub(super) async fn purge_periodically(store: Weak<dyn Store>) {
    tokio::time::sleep(FIRST_PURGE).await;
    let mut failing = false;
    while let Some(store) = store.upgrade() {
        let purged = store.purge_history().await;
        if let (Err(error), false) = (&purged, failing) {
            tracing::warn!(store = store.name(), error = error.with_causes(), "cannot drop old operations");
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
