//! A `Store` that sends its calls to the server.

use std::time::Duration;

use redfence::memory::removed_keys::RemovedKeys;
use redfence::memory::{
    BackendId, Capabilities, Change, Committed, Entry, Fence, Fetch, Operation, Page, Put, Query, Read,
    Store, StoreError, Written, checked_embedding, new_operation,
};

use super::pool::ConnectionPool;
use super::wire::{self, Description, Request};
use crate::global::StoreServer;

#[derive(Debug)]
pub(crate) struct RemoteStore {
    pool: ConnectionPool,
    description: Description,
}

impl RemoteStore {
    pub(crate) async fn connect(server: StoreServer) -> Result<Self, StoreError> {
        let timeout = server.timeout;
        let pool = ConnectionPool::new(server, timeout);
        Ok(Self { description: pool.call(Request::Describe).await?, pool })
    }

    async fn get(
        &self,
        key: &str,
        fence: Option<&Fence>,
        options: Fetch<'_>,
    ) -> Result<wire::Read, StoreError> {
        let fence = fence.cloned().map(wire::Fence);
        let Fetch { embeddings, reserve, renew, .. } = options;
        self.pool.call(Request::Fetch { key: key.to_owned(), fence, embeddings, reserve, renew }).await
    }
}

#[async_trait::async_trait]
impl Store for RemoteStore {
    fn name(&self) -> &str {
        &self.description.name
    }

    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::default();
        capabilities.transactions = true;
        capabilities.vector_search = self.description.vector_search;
        capabilities.computed_embeddings = self.description.computed_embeddings;
        capabilities
    }

    fn request_timeout(&self) -> Duration {
        self.pool.timeout
    }

    async fn read(&self, key: &str, fence: Option<&Fence>) -> Result<Read<Vec<u8>>, StoreError> {
        Ok(self.get(key, fence, Fetch::default()).await?.map(|entry| entry.value))
    }

    async fn fetch(&self, key: &str, options: Fetch<'_>) -> Result<Read<Entry>, StoreError> {
        Ok(self.get(key, options.fence, options).await?.map(|entry| entry))
    }

    async fn commit(
        &self,
        puts: &[Put<'_>],
        Operation(operation): Operation,
    ) -> Result<Committed, StoreError> {
        let puts = puts.iter().map(wire::Put::of).collect::<Result<_, _>>()?;
        self.pool.call::<wire::Committed>(Request::Commit { puts, operation }).await.map(Into::into)
    }

    async fn write(&self, key: &str, change: Change<'_>) -> Result<Written<Vec<u8>>, StoreError> {
        let committed = self.commit(&[Put::of(key, change)], change.operation).await?;
        Ok(committed.written().expect("a change does not yield to a reservation"))
    }

    async fn forget(&self, key: &str) -> Result<(), StoreError> {
        self.commit(&[Put::forget(key)], new_operation()).await.map(drop)
    }

    async fn search(&self, query: &Query) -> Result<Page, StoreError> {
        query.near.as_deref().map(checked_embedding).transpose()?;
        let (entries, more): (Vec<wire::Entry>, _) = self.pool.call(Request::Search(query.clone())).await?;
        Ok(Page { entries: entries.into_iter().map(Into::into).collect(), more })
    }

    async fn scan_removed(&self, prefix: &str, cursor: Option<&str>) -> Result<RemovedKeys, StoreError> {
        let request = Request::ScanRemoved { prefix: prefix.to_owned(), cursor: cursor.map(str::to_owned) };
        self.pool.call(request).await
    }

    async fn count_removed(&self) -> Result<Option<u64>, StoreError> {
        self.pool.call(Request::CountRemoved).await
    }

    async fn is_expiry(&self, key: &str, version: u64) -> Result<bool, StoreError> {
        self.pool.call(Request::IsExpiry { key: key.to_owned(), version }).await
    }

    async fn backend(&self) -> Result<Option<BackendId>, StoreError> {
        Ok(self.pool.call::<Option<String>>(Request::Backend).await?.map(BackendId::new))
    }

    async fn keys(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        self.pool
            .call(Request::Keys { prefix: prefix.to_owned(), after: after.map(str::to_owned), limit })
            .await
    }

    async fn count(&self, prefix: &str) -> Result<u64, StoreError> {
        self.pool.call(Request::Count(prefix.to_owned())).await
    }

    async fn count_unembedded(&self, prefix: &str) -> Result<u64, StoreError> {
        self.pool.call(Request::CountUnembedded(prefix.to_owned())).await
    }

    async fn count_unranked(&self, query: &Query) -> Result<u64, StoreError> {
        self.pool.call(Request::CountUnranked(query.clone())).await
    }

    async fn touch(&self, keys: &[&str]) -> Result<(), StoreError> {
        self.pool.call(Request::Touch(keys.iter().map(|&key| key.to_owned()).collect())).await
    }

    async fn change_backend(&self, from: &BackendId, to: &BackendId) -> Result<(), StoreError> {
        self.pool.call(Request::ChangeBackend { from: from.to_string(), to: to.to_string() }).await
    }

    async fn purge_expired(&self, limit: usize) -> Result<usize, StoreError> {
        self.pool.call(Request::PurgeExpired(limit)).await
    }

    async fn purge_history(&self) -> Result<u64, StoreError> {
        self.pool.call(Request::PurgeHistory).await
    }

    async fn ready(&self) -> Result<(), StoreError> {
        self.pool.call(Request::Ready).await
    }
}
