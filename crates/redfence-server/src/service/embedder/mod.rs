//! The source of a server's embeddings.

mod client;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use client::Endpoint;
pub use client::{Embedded, EmbedderError};

/// Turns text into an embedding by calling an OpenAI-compatible `/embeddings` endpoint.
#[derive(Clone)]
pub struct Embedder(Source);

#[derive(Clone)]
enum Source {
    Endpoint(Endpoint),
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

    #[doc(hidden)]
    pub fn delegating(delegate: Arc<dyn Delegate>) -> Self {
        Self(Source::Delegate(delegate))
    }

    /// Embeds at most `pieces` consecutive pieces of a text. An empty text needs no request to the service.
    #[doc(hidden)]
    pub fn embed<'a>(&'a self, text: &'a str, pieces: usize) -> EmbedFuture<'a> {
        match &self.0 {
            Source::Endpoint(endpoint) => {
                Box::pin(async move { endpoint.embed_pieces(text, pieces).await.map(Some) })
            }
            Source::Delegate(delegate) => delegate.embed(text, pieces),
        }
    }

    /// Whether this process was configured with the service.
    pub(crate) const fn is_own(&self) -> bool {
        matches!(self.0, Source::Endpoint(_))
    }
}

/// Without the URL and the key, which can be secret.
impl fmt::Debug for Embedder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Embedder");
        if let Source::Endpoint(endpoint) = &self.0 {
            fields.field("model", &endpoint.model);
        }
        fields.finish_non_exhaustive()
    }
}
