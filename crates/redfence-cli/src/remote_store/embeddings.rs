//! Registers a client's embeddings service with the shared server, and computes embeddings through that
//! server.

use std::sync::Arc;
use std::time::Duration;

use redfence_server::{Delegate, EmbedFuture, Embedder, EmbedderError};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

use super::pool::ConnectionPool;
use super::wire::{EmbeddingsService, Request};
use crate::global::StoreServer;
use crate::output::note;

/// Longer than the embedder's own limit.
const TIMEOUT: Duration = Duration::from_secs(55);

const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

fn pool(server: &StoreServer) -> ConnectionPool {
    ConnectionPool::new(server.clone(), TIMEOUT)
}

/// An embedder that uses the service that some client has registered with the server.
pub(crate) fn embedder(server: &StoreServer) -> Embedder {
    Embedder::delegating(Arc::new(pool(server)))
}

/// Registers this service with the server, and again after each restart. The registration lasts as long as
/// the pool's idle connection.
pub(crate) async fn register(server: &StoreServer, service: EmbeddingsService) {
    let pool = pool(server);
    let socket = server.socket.clone();
    // The connection comes first, so that no restart after the registration is missed.
    let mut connection = UnixStream::connect(&socket).await;
    pool.register(&service).await;
    tokio::spawn(async move {
        loop {
            if let Ok(connection) = &mut connection {
                let _ = connection.read_u8().await;
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
            connection = UnixStream::connect(&socket).await;
            if connection.is_ok() {
                pool.register(&service).await;
            }
        }
    });
}

impl ConnectionPool {
    async fn register(&self, service: &EmbeddingsService) {
        let request =
            if service.prefixes.is_empty() { Request::Register } else { Request::RegisterWithPrefixes };
        match self.call::<Option<String>>(request(service.clone())).await {
            Ok(Some(model)) if model != service.model => {
                note!(
                    "warning: the server uses the embedding model {model:?}; give all clients the same one"
                );
            }
            Ok(_) => {}
            Err(error) => note!("warning: other clients' values get no embeddings: {}", error.with_causes()),
        }
    }
}

impl Delegate for ConnectionPool {
    fn embed<'a>(&'a self, text: &'a str, pieces: usize) -> EmbedFuture<'a> {
        Box::pin(async move {
            let response =
                self.call(Request::Embed { text: text.to_owned(), pieces, checks_prefixes: true }).await;
            response.unwrap_or_else(|error| Err(error.with_causes())).map_err(EmbedderError::new)
        })
    }
}
