//! The source of a server's embeddings.

mod client;
mod pieces;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

pub(crate) use client::Endpoint;
pub use client::{Embedded, EmbedderError};

/// Turns text into an embedding by calling an OpenAI-compatible `/embeddings` endpoint.
#[derive(Clone)]
pub struct Embedder(Source);

#[derive(Clone)]
enum Source {
    Endpoint(Endpoint),
    /// As `Endpoint`, in a client of a shared server, which repairs the embeddings for it.
    WithoutRepair(Endpoint),
    Delegate(Arc<dyn Delegate>),
}

/// `None` if there is no embeddings service.
#[doc(hidden)]
pub type EmbedFuture<'a> = Pin<Box<dyn Future<Output = Result<Option<Embedded>, EmbedderError>> + Send + 'a>>;

/// The embedder of a shared server, which has a service only once a client has named one.
#[doc(hidden)]
pub trait Delegate: Send + Sync {
    /// See [`Embedder::embed`].
    fn embed<'a>(&'a self, text: &'a str, pieces: usize) -> EmbedFuture<'a>;

    /// The embedder that it calls now, if that is in this process.
    fn current(&self) -> Option<Embedder> {
        None
    }
}

impl Embedder {
    /// `url` is the endpoint or its base, such as `http://localhost:11434/v1`. `api_key` is sent as a
    /// bearer token. Redirects are not followed.
    ///
    /// # Errors
    /// The URL is not HTTP or HTTPS, the key cannot be a header, or TLS cannot be set up.
    pub fn new(url: &str, model: &str, api_key: Option<&str>) -> Result<Self, EmbedderError> {
        Endpoint::new(url, model, api_key).map(Source::Endpoint).map(Self)
    }

    /// Sends only the values whose keys begin with one of these. Queries are still sent. Default: all values.
    #[must_use]
    pub fn prefixes(mut self, prefixes: Vec<String>) -> Self {
        if let Source::Endpoint(endpoint) | Source::WithoutRepair(endpoint) = &mut self.0 {
            endpoint.prefixes = prefixes;
        }
        self
    }

    /// Splits a text into pieces of this size, because a service can cut a longer one silently. They are larger only if
    /// 64 would not cover the text. The size is limited to the range from 128 bytes to 128 KiB. Default: 512.
    #[must_use]
    pub fn piece_bytes(mut self, bytes: usize) -> Self {
        if let Source::Endpoint(endpoint) | Source::WithoutRepair(endpoint) = &mut self.0 {
            endpoint.piece_bytes = bytes.clamp(pieces::MIN_PIECE_BYTES, pieces::MAX_PIECE_BYTES);
        }
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn without_repair(self) -> Self {
        match self.0 {
            Source::Endpoint(endpoint) => Self(Source::WithoutRepair(endpoint)),
            other => Self(other),
        }
    }

    /// Says what is sent, and where, for the log.
    #[doc(hidden)]
    pub fn disclosure(&self) -> Option<String> {
        let (Source::Endpoint(endpoint) | Source::WithoutRepair(endpoint)) = &self.0 else { return None };
        let host = endpoint.host();
        Some(match &endpoint.prefixes[..] {
            [] => format!(
                "every text that is written, and every query, is sent to the embeddings service at {host}; \
                 --embeddings-prefix limits that"
            ),
            prefixes => format!(
                "the texts below {prefixes:?}, and every query, are sent to the embeddings service at {host}"
            ),
        })
    }

    /// Starts the background repair soon, because a value was written without its embeddings.
    #[doc(hidden)]
    pub fn request_repair(&self) {
        if let Some(endpoint) = self.repairing_endpoint() {
            endpoint.needs_repair.store(true, Ordering::Relaxed);
        }
    }

    /// The service with which this process repairs embeddings, if it does.
    pub(crate) fn repairing_endpoint(&self) -> Option<Endpoint> {
        match &self.0 {
            Source::Endpoint(endpoint) => Some(endpoint.clone()),
            Source::WithoutRepair(_) => None,
            Source::Delegate(delegate) => delegate.current()?.repairing_endpoint(),
        }
    }

    #[doc(hidden)]
    pub fn delegating(delegate: Arc<dyn Delegate>) -> Self {
        Self(Source::Delegate(delegate))
    }

    /// Embeds at most `pieces` consecutive pieces of a text. An empty text needs no request to the service.
    #[doc(hidden)]
    pub fn embed<'a>(&'a self, text: &'a str, pieces: usize) -> EmbedFuture<'a> {
        match &self.0 {
            Source::Endpoint(endpoint) | Source::WithoutRepair(endpoint) => {
                Box::pin(async move { endpoint.embed_pieces(text, pieces).await.map(Some) })
            }
            Source::Delegate(delegate) => delegate.embed(text, pieces),
        }
    }

    /// Whether this process was configured with the service.
    pub(crate) const fn is_own(&self) -> bool {
        !matches!(self.0, Source::Delegate(_))
    }
}

/// Without the URL and the key, which can be secret.
impl fmt::Debug for Embedder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Embedder");
        if let Source::Endpoint(endpoint) | Source::WithoutRepair(endpoint) = &self.0 {
            fields.field("model", &endpoint.model);
        }
        fields.finish_non_exhaustive()
    }
}
