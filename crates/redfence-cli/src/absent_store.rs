//! What a server has instead of a store if it was given only lock nodes.

use redfence::memory::{
    BackendId, Capabilities, Change, Committed, Entry, Fence, Fetch, Operation, Page, Put, Query, Read,
    Store, StoreError, Written,
};

use crate::global::GlobalArgs;

/// Every call fails, and names the option. Memory inside the process would be lost at the next restart.
#[derive(Debug)]
pub(crate) struct AbsentStore {
    reason: String,
}

impl AbsentStore {
    pub(crate) fn new(global: &GlobalArgs) -> Self {
        let default =
            "this server has only locks; for shared memory, start it with --store or REDFENCE_STORE";
        Self { reason: global.store_refusal.as_deref().unwrap_or(default).to_owned() }
    }

    fn refuse<T>(&self) -> Result<T, StoreError> {
        Err(StoreError::Unsupported { store: self.name().to_owned(), what: self.reason.clone() })
    }
}

#[async_trait::async_trait]
impl Store for AbsentStore {
    fn name(&self) -> &'static str {
        "no store"
    }

    /// All, so that no caller reports a missing capability instead.
    fn capabilities(&self) -> Capabilities {
        let mut all = Capabilities::default();
        all.transactions = true;
        all.vector_search = true;
        all.computed_embeddings = true;
        all
    }

    async fn read(&self, _: &str, _: Option<&Fence>) -> Result<Read<Vec<u8>>, StoreError> {
        self.refuse()
    }

    async fn write(&self, _: &str, _: Change<'_>) -> Result<Written<Vec<u8>>, StoreError> {
        self.refuse()
    }

    async fn keys(&self, _: &str, _: Option<&str>, _: usize) -> Result<Vec<String>, StoreError> {
        self.refuse()
    }

    async fn forget(&self, _: &str) -> Result<(), StoreError> {
        self.refuse()
    }

    async fn backend(&self) -> Result<Option<BackendId>, StoreError> {
        self.refuse()
    }

    async fn change_backend(&self, _: &BackendId, _: &BackendId) -> Result<(), StoreError> {
        self.refuse()
    }

    async fn fetch(&self, _: &str, _: Fetch<'_>) -> Result<Read<Entry>, StoreError> {
        self.refuse()
    }

    async fn commit(&self, _: &[Put<'_>], _: Operation) -> Result<Committed, StoreError> {
        self.refuse()
    }

    async fn search(&self, _: &Query) -> Result<Page, StoreError> {
        self.refuse()
    }

    /// A server that only has locks is ready without a store.
    async fn ready(&self) -> Result<(), StoreError> {
        Ok(())
    }
}
