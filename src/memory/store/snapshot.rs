//! Listings that all see one state of a store.

use async_trait::async_trait;

use crate::memory::{Page, Query, StoreError};

/// A store as it was at the first call. It delays no writer, and ends when it is dropped.
#[async_trait]
pub trait StoreSnapshot: Send + Sync {
    /// Like [`Store::search`](super::Store::search), for a query without a vector.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn list(&self, query: &Query) -> Result<Page, StoreError>;
}
