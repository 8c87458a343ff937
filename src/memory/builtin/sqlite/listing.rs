//! A read transaction that lasts for many listings.

use async_trait::async_trait;

use super::rows::SqliteTables;
use super::search;
use super::thread::ConnectionThread;
use crate::memory::store::snapshot::StoreSnapshot;
use crate::memory::{Page, Query, StoreError};

/// Closing its connection ends the transaction.
pub(super) struct SqliteSnapshot(ConnectionThread);

impl SqliteSnapshot {
    /// Nothing else may use this connection.
    pub(super) async fn begin(thread: ConnectionThread) -> Result<Self, StoreError> {
        thread.run(|connection| Ok(connection.execute_batch("BEGIN")?)).await?;
        Ok(Self(thread))
    }
}

#[async_trait]
impl StoreSnapshot for SqliteSnapshot {
    async fn list(&self, query: &Query) -> Result<Page, StoreError> {
        let query = query.clone();
        self.0.run(move |connection| search::search(&SqliteTables(connection), &query)).await
    }
}
