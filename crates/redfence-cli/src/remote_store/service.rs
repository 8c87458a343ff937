//! Executes the clients' store and embedding requests in the shared server.

use std::io;
use std::sync::{Arc, Weak};

use redfence::lock::{ByteStream, ConnectFuture, Connector};
use redfence::memory::{BackendId, Fetch, Operation, SourceState, Store, StoreError};
use redfence::sync::Mutex;
use redfence_server::{Delegate, EmbedFuture, Embedder};
use serde::Serialize;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, DuplexStream};
use tokio::task::block_in_place;

use super::error::{SERVER_NAME, WireError};
use super::wire::{Committed, Description, EmbeddingsService, Entry, Put, Read, Request};
use crate::output::note;

/// Bytes in transit on one connection. A larger request is decoded without holding up other tasks.
const BUFFER_BYTES: usize = 64 << 10;

/// Clones share the embedder.
#[derive(Clone, Debug)]
pub(crate) struct StoreService {
    /// Open connections must not keep SQLite from closing its file at shutdown.
    store: Weak<dyn Store>,
    /// The embeddings services that clients have registered, oldest first. API keys are never written to
    /// disk.
    registrations: Arc<Mutex<Vec<Registration>>>,
}

#[derive(Clone, Debug)]
struct Registration {
    embedder: Embedder,
    model: String,
    connection: Weak<()>,
}

impl StoreService {
    pub(crate) fn new(store: Weak<dyn Store>) -> Self {
        Self { store, registrations: Arc::default() }
    }

    /// The service in use, after adding `new`. It changes only when its client has left and another's is
    /// connected.
    fn in_use(&self, new: Option<Registration>) -> Option<Registration> {
        let mut all = self.registrations.lock();
        all.extend(new);
        let previous = all.first().cloned();
        all.retain(|registration| registration.connection.strong_count() > 0);
        if all.is_empty() {
            all.extend(previous);
        }
        all.first().cloned()
    }

    async fn serve(self, stream: DuplexStream) -> io::Result<()> {
        let mut stream = BufReader::with_capacity(BUFFER_BYTES, stream);
        let connection = Arc::new(());
        loop {
            let mut line = Vec::new();
            stream.read_until(b'\n', &mut line).await?;
            // Discard an incomplete request: its client assumes that it was not executed.
            if !line.ends_with(b"\n") {
                return Ok(());
            }
            let Some(store) = self.store.upgrade() else { return Ok(()) };
            let decode = || serde_json::from_slice(&line);
            let mut response = match if line.len() > BUFFER_BYTES { block_in_place(decode) } else { decode() }
            {
                Ok(request) => self.respond(&*store, request, &connection).await,
                Err(error) => encoded::<()>(Err(StoreError::Refused {
                    store: SERVER_NAME.to_owned(),
                    source: error.into(),
                })),
            }?;
            drop(store);
            response.push(b'\n');
            stream.write_all(&response).await?;
        }
    }

    async fn respond(
        &self,
        store: &dyn Store,
        request: Request,
        connection: &Arc<()>,
    ) -> serde_json::Result<Vec<u8>> {
        match request {
            Request::Describe => encoded(Ok(Description {
                name: store.name().to_owned(),
                vector_search: store.capabilities().vector_search,
                computed_embeddings: store.capabilities().computed_embeddings,
            })),
            Request::Fetch { key, fence, embeddings, reserve, renew } => {
                let mut options = Fetch::default();
                options.fence = fence.as_ref().map(|fence| &fence.0);
                options.embeddings = embeddings;
                options.reserve = reserve;
                options.renew = renew;
                encoded(store.fetch(&key, options).await.map(Read::from))
            }
            Request::Commit { puts, operation } => {
                let puts: Vec<_> = puts.iter().map(Put::borrowed).collect();
                let committed = store.commit(&puts, Operation(operation)).await;
                if puts
                    .iter()
                    .filter_map(|put| put.source)
                    .any(|source| source.state == SourceState::Outdated)
                {
                    self.current().iter().for_each(Embedder::request_repair);
                }
                encoded(committed.map(Committed::from))
            }
            Request::Keys { prefix, after, limit } => {
                encoded(store.keys(&prefix, after.as_deref(), limit).await)
            }
            Request::Search(query) => {
                let page = store.search(&query).await;
                let page =
                    page.map(|page| (Vec::from_iter(page.entries.into_iter().map(Entry::from)), page.more));
                block_in_place(|| encoded(page))
            }
            Request::Count(prefix) => encoded(store.count(&prefix).await),
            Request::CountUnembedded(prefix) => encoded(store.count_unembedded(&prefix).await),
            Request::CountUnranked(query) => encoded(store.count_unranked(&query).await),
            Request::ScanRemoved { prefix, cursor } => {
                encoded(store.scan_removed(&prefix, cursor.as_deref()).await)
            }
            Request::CountRemoved => encoded(store.count_removed().await),
            Request::IsExpiry { key, version } => encoded(store.is_expiry(&key, version).await),
            Request::Touch(keys) => {
                encoded(store.touch(&Vec::from_iter(keys.iter().map(String::as_str))).await)
            }
            Request::Backend => {
                encoded(store.backend().await.map(|backend| backend.map(|id| id.to_string())))
            }
            Request::ChangeBackend { from, to } => {
                encoded(store.change_backend(&BackendId::new(from), &BackendId::new(to)).await)
            }
            Request::PurgeExpired(limit) => encoded(store.purge_expired(limit).await),
            Request::PurgeHistory => encoded(store.purge_history().await),
            Request::Ready => encoded(store.ready().await),
            Request::Embed { text, pieces, .. } => {
                encoded(Ok(self.embed(&text, pieces).await.map_err(|error| error.problem().to_owned())))
            }
            Request::Register(service) | Request::RegisterWithPrefixes(service) => {
                encoded(self.register(service, Arc::downgrade(connection)))
            }
        }
    }

    /// Returns the model in use.
    fn register(
        &self,
        EmbeddingsService { url, model, key, prefixes, piece_bytes }: EmbeddingsService,
        connection: Weak<()>,
    ) -> Result<Option<String>, StoreError> {
        let embedder = Embedder::new(&url, &model, key.as_deref());
        let embedder = embedder.map_err(|error| StoreError::Invalid { problem: error.to_string() })?;
        let mut embedder = embedder.prefixes(prefixes);
        if let Some(bytes) = piece_bytes {
            embedder = embedder.piece_bytes(bytes as usize);
        }
        if let Some(disclosure) = embedder.disclosure() {
            note!("a client has named a service: {disclosure}");
        }
        Ok(self.in_use(Some(Registration { embedder, model, connection })).map(|current| current.model))
    }
}

fn encoded<T: Serialize>(result: Result<T, StoreError>) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&result.map_err(WireError::from))
}

impl Delegate for StoreService {
    fn embed<'a>(&'a self, text: &'a str, pieces: usize) -> EmbedFuture<'a> {
        Box::pin(async move {
            let Some(embedder) = self.current() else { return Ok(None) };
            embedder.embed(text, pieces).await
        })
    }

    fn current(&self) -> Option<Embedder> {
        self.in_use(None).map(|registration| registration.embedder)
    }
}

impl Connector for StoreService {
    fn connect<'a>(&'a self, _: &'a str) -> ConnectFuture<'a> {
        let (client_end, server_end) = tokio::io::duplex(BUFFER_BYTES);
        tokio::spawn(self.clone().serve(server_end));
        Box::pin(async { Ok(Box::new(client_end) as Box<dyn ByteStream>) })
    }
}
