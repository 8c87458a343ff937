//! A store that is opened in the background, so that a command can serve or show locks during a store outage.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use redfence::memory::dump::unfinished_imports;
use redfence::memory::removed_keys::RemovedKeys;
use redfence::memory::{
    BackendId, Capabilities, Change, Committed, Entry, Fence, Fetch, Finding, Operation, Page, Put, Query,
    Read, Store, StoreError, StoreOptions, StoreUrl, Written,
};
use tokio::sync::watch;

use crate::global::StoreServer;
use crate::output::note;
use crate::remedy::FINISH_IMPORT;

#[cfg(feature = "serve")]
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The default of [`Store::request_timeout`].
const TIMEOUT_BEFORE_OPENING: Duration = Duration::from_secs(5);

const UNKNOWN_NAME: &str = "the store";

/// Requests wait for the first attempt to open the store. If it fails, they fail until another succeeds.
#[derive(Clone, Debug)]
pub(crate) struct DeferredStore {
    server: Option<StoreServer>,
    url: StoreUrl,
    redis_prefix: String,
    options: StoreOptions,
    store: Arc<OnceLock<Arc<dyn Store>>>,
    /// The result of the latest attempt.
    attempt: watch::Sender<Option<Result<(), OpenFailure>>>,
    /// Whether the store has been seen without an unfinished import.
    is_complete: Arc<AtomicBool>,
    /// Whether requests fail until then.
    awaits_imports: bool,
}

/// The error of an attempt, in a form that can be given to every request.
#[derive(Clone, Debug)]
enum OpenFailure {
    NotCreated { store: String },
    Unavailable { store: String, cause: String },
}

impl OpenFailure {
    fn of(error: &StoreError) -> Self {
        let text = error.with_causes();
        match error {
            StoreError::NotCreated { store } => Self::NotCreated { store: store.clone() },
            StoreError::Unavailable { store, .. } => {
                let cause = text.trim_prefix(&format!("{error}: ")).to_owned();
                Self::Unavailable { store: store.clone(), cause }
            }
            _ => Self::Unavailable { store: UNKNOWN_NAME.to_owned(), cause: text },
        }
    }

    fn into_error(self) -> StoreError {
        match self {
            Self::NotCreated { store } => StoreError::NotCreated { store },
            Self::Unavailable { store, cause } => StoreError::Unavailable { store, source: cause.into() },
        }
    }
}

impl DeferredStore {
    pub(crate) fn new(
        server: Option<StoreServer>,
        url: StoreUrl,
        redis_prefix: String,
        options: StoreOptions,
    ) -> Arc<Self> {
        Arc::new(Self {
            server,
            url,
            redis_prefix,
            options,
            store: Arc::default(),
            attempt: watch::Sender::default(),
            is_complete: Arc::default(),
            awaits_imports: false,
        })
    }

    /// The same store for programs and models. If it is opened with an unfinished import, it is unavailable until that
    /// is completed or abandoned: its values would be wrong, and the repeated import would erase their changes.
    pub(crate) fn for_clients(&self) -> Arc<Self> {
        Arc::new(Self { awaits_imports: true, ..self.clone() })
    }

    /// Logs why clients cannot use a store that has just been opened.
    pub(crate) async fn report_imports(&self) {
        if let Some(store) = self.store.get()
            && let Err(error) = self.require_complete(&**store).await
        {
            note!("serving only locks: {}", error.with_causes());
        }
    }

    async fn require_complete(&self, store: &dyn Store) -> Result<(), StoreError> {
        if let Some(import) = unfinished_imports(store).await?.pop() {
            let source = format!("{import}; {FINISH_IMPORT}").into();
            return Err(StoreError::Unavailable { store: store.name().to_owned(), source });
        }
        self.is_complete.store(true, Ordering::Relaxed);
        Ok(())
    }

    #[cfg(feature = "serve")]
    pub(crate) const fn url(&self) -> &StoreUrl {
        &self.url
    }

    /// Makes one attempt to open the store.
    pub(crate) async fn open(&self) -> Result<(), StoreError> {
        let opened = crate::store::open(self.server.as_ref(), &self.url, &self.redis_prefix, &self.options)
            .await
            .map(|store| {
                self.store.get_or_init(|| store);
            });
        self.attempt.send_replace(Some(opened.as_ref().copied().map_err(OpenFailure::of)));
        opened
    }

    /// Retries even after permanent errors, because exiting would end the leases that the server now serves.
    #[cfg(feature = "serve")]
    pub(crate) async fn retry_until_open(self: Arc<Self>) {
        while self.open().await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        note!("{} is available", self.name());
        self.report_imports().await;
    }

    async fn opened(&self) -> Result<&dyn Store, StoreError> {
        if self.store.get().is_none() {
            let _ = self.attempt.subscribe().wait_for(Option::is_some).await;
        }
        // An attempt sets the store before its result, so they are read in the other order.
        let failure = self.attempt.borrow().clone().and_then(Result::err);
        let store = self.store.get().map(|store| &**store);
        let store =
            store.ok_or_else(|| failure.expect("an attempt without a store has failed").into_error())?;
        if self.awaits_imports && !self.is_complete.load(Ordering::Relaxed) {
            // Boxed to keep the future of every later request small.
            Box::pin(self.require_complete(store)).await?;
        }
        Ok(store)
    }
}

#[async_trait::async_trait]
impl Store for DeferredStore {
    fn name(&self) -> &str {
        self.store.get().map_or(UNKNOWN_NAME, |store| store.name())
    }

    fn capabilities(&self) -> Capabilities {
        // Callers choose their protocol by `transactions`, which every store with a URL supports.
        let mut expected = Capabilities::default();
        expected.transactions = true;
        expected.vector_search = !matches!(self.url, StoreUrl::Redis(_));
        expected.computed_embeddings = expected.vector_search;
        self.store.get().map_or(expected, |store| store.capabilities())
    }

    fn request_timeout(&self) -> Duration {
        self.store.get().map_or(TIMEOUT_BEFORE_OPENING, |store| store.request_timeout())
    }

    async fn read(&self, key: &str, fence: Option<&Fence>) -> Result<Read<Vec<u8>>, StoreError> {
        self.opened().await?.read(key, fence).await
    }

    async fn write(&self, key: &str, change: Change<'_>) -> Result<Written<Vec<u8>>, StoreError> {
        self.opened().await?.write(key, change).await
    }

    async fn keys(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        self.opened().await?.keys(prefix, after, limit).await
    }

    async fn forget(&self, key: &str) -> Result<(), StoreError> {
        self.opened().await?.forget(key).await
    }

    async fn scan_removed(&self, prefix: &str, cursor: Option<&str>) -> Result<RemovedKeys, StoreError> {
        self.opened().await?.scan_removed(prefix, cursor).await
    }

    async fn count_removed(&self) -> Result<Option<u64>, StoreError> {
        self.opened().await?.count_removed().await
    }

    async fn is_expiry(&self, key: &str, version: u64) -> Result<bool, StoreError> {
        self.opened().await?.is_expiry(key, version).await
    }

    async fn backend(&self) -> Result<Option<BackendId>, StoreError> {
        self.opened().await?.backend().await
    }

    async fn change_backend(&self, from: &BackendId, to: &BackendId) -> Result<(), StoreError> {
        self.opened().await?.change_backend(from, to).await
    }

    async fn fetch(&self, key: &str, options: Fetch<'_>) -> Result<Read<Entry>, StoreError> {
        self.opened().await?.fetch(key, options).await
    }

    async fn commit(&self, puts: &[Put<'_>], operation: Operation) -> Result<Committed, StoreError> {
        self.opened().await?.commit(puts, operation).await
    }

    async fn search(&self, query: &Query) -> Result<Page, StoreError> {
        self.opened().await?.search(query).await
    }

    async fn count_unembedded(&self, prefix: &str) -> Result<u64, StoreError> {
        self.opened().await?.count_unembedded(prefix).await
    }

    async fn count_unranked(&self, query: &Query) -> Result<u64, StoreError> {
        self.opened().await?.count_unranked(query).await
    }

    async fn count(&self, prefix: &str) -> Result<u64, StoreError> {
        self.opened().await?.count(prefix).await
    }

    async fn touch(&self, keys: &[&str]) -> Result<(), StoreError> {
        self.opened().await?.touch(keys).await
    }

    async fn purge_expired(&self, limit: usize) -> Result<usize, StoreError> {
        self.opened().await?.purge_expired(limit).await
    }

    async fn purge_history(&self) -> Result<u64, StoreError> {
        self.opened().await?.purge_history().await
    }

    async fn set_vector_index(&self, index: Option<redfence::memory::VectorIndex>) -> Result<(), StoreError> {
        self.opened().await?.set_vector_index(index).await
    }

    async fn ready(&self) -> Result<(), StoreError> {
        self.opened().await?.ready().await
    }

    async fn is_read_only(&self) -> Result<bool, StoreError> {
        self.opened().await?.is_read_only().await
    }

    async fn check(&self) -> Result<Vec<Finding>, StoreError> {
        self.opened().await?.check().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn it_has_the_timeout_of_its_store() {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("sqlite:{}", folder.path().join("memory.db").display()).parse().unwrap();
        let timeout = Duration::from_secs(42);
        let store = DeferredStore::new(None, url, String::new(), StoreOptions::default().timeout(timeout));
        store.open().await.unwrap();
        assert_eq!(store.request_timeout(), timeout);
    }
}
