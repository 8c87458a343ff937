//! A read-only transaction that lasts for many listings.

use std::sync::Arc;

use async_trait::async_trait;
use tokio_postgres::Error;

use super::fault::{SideEffect, convert_error, no_reply_error};
use super::search;
use super::transport::Transport;
use crate::memory::store::snapshot::StoreSnapshot;
use crate::memory::{Page, Query, StoreError};
use crate::net::postgres::Session;

/// Closing its connection ends the transaction.
pub(super) struct PostgresSnapshot {
    transport: Arc<Transport>,
    session: Session,
}

impl PostgresSnapshot {
    pub(super) async fn begin(transport: Arc<Transport>) -> Result<Self, StoreError> {
        let snapshot = Self { session: transport.dedicated_session().await?, transport };
        let begin =
            format!("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY{}", snapshot.transport.select_schema());
        snapshot.reply(snapshot.session.client.batch_execute(&begin)).await?;
        Ok(snapshot)
    }

    async fn reply<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, StoreError> {
        let store = self.transport.store();
        let timeout = self.transport.timeout;
        match tokio::time::timeout(timeout, request).await {
            Ok(reply) => reply.map_err(|error| convert_error(store, SideEffect::None, error)),
            Err(_) => Err(no_reply_error(store, SideEffect::None, format!("no reply within {timeout:?}"))),
        }
    }
}

#[async_trait]
impl StoreSnapshot for PostgresSnapshot {
    async fn list(&self, query: &Query) -> Result<Page, StoreError> {
        let without_vectors = Err("a snapshot has no vector search".to_owned());
        let (statement, sql) = search::statement(&self.transport, &without_vectors, query)?;
        let rows = self.reply(self.session.client.query_typed(&statement, &sql.params())).await?;
        search::page_of(&self.transport, rows).await
    }
}
