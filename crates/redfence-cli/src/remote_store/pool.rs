//! A client's pool of connections to the store socket of a shared server.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use redfence::lock::{ByteStream, Connector};
use redfence::memory::{Store, StoreError, StoreOptions, StoreUrl};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::OnceCell;

use super::error::{SERVER_NAME, WireError};
use super::service::StoreService;
use super::wire::Request;
use crate::announcement::Announcement;
use crate::global::StoreServer;

/// The pause between attempts while the server restarts.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

const MAX_IDLE: usize = 8;

/// A request gets an additional second for this many bytes.
const BYTES_PER_SECOND: usize = 64 << 10;

type Connection = BufReader<Box<dyn ByteStream>>;

/// The arguments of `StoreUrl::open_with`.
pub(super) type OpenArgs = (StoreUrl, String, StoreOptions);

pub(super) struct ConnectionPool {
    server: StoreServer,
    pub(super) timeout: Duration,
    idle: Mutex<Vec<Connection>>,
    /// A server of 0.4.0 does not offer its store, and replacing it would end leases. While one runs, this
    /// process opens the store and answers its own requests.
    open_args: OpenArgs,
    own_store: OnceCell<Arc<dyn Store>>,
}

impl ConnectionPool {
    pub(super) fn new(server: StoreServer, open_args: OpenArgs, timeout: Duration) -> Self {
        Self { server, timeout, idle: Mutex::default(), open_args, own_store: OnceCell::new() }
    }

    /// Sends a request, and retries while the server restarts. A commit that was sent is never repeated.
    pub(super) async fn call<T: DeserializeOwned>(&self, request: Request) -> Result<T, StoreError> {
        let mut line = serde_json::to_vec(&request)
            .map_err(|error| StoreError::Invalid { problem: error.to_string() })?;
        line.push(b'\n');
        let timeout =
            self.timeout.saturating_add(Duration::from_secs((line.len() / BYTES_PER_SECOND) as u64));
        let (mut in_doubt, mut cause) = (false, io::Error::from(io::ErrorKind::TimedOut));
        let attempts = async {
            while !in_doubt {
                match self.exchange(&line, || in_doubt = !request.is_repeatable()).await {
                    Ok(response) => return Some(response),
                    Err(error) => cause = error,
                }
                self.idle().clear();
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            None
        };
        let source = match tokio::time::timeout(timeout, attempts).await {
            Ok(Some(response)) => match serde_json::from_slice::<Result<T, WireError>>(&response) {
                Ok(result) => return Ok(result?),
                Err(error) => error.into(),
            },
            _ => cause.into(),
        };
        let store = SERVER_NAME.to_owned();
        Err(if in_doubt {
            StoreError::Unknown { store, source }
        } else {
            StoreError::Unavailable { store, source }
        })
    }

    async fn exchange(&self, request: &[u8], on_sent: impl FnOnce()) -> io::Result<Vec<u8>> {
        let idle = self.idle().pop();
        let (mut connection, is_reusable) = match idle {
            Some(connection) => (connection, true),
            None => match UnixStream::connect(&self.server.socket).await {
                Ok(stream) => (Connection::new(Box::new(stream)), true),
                Err(_) if self.server_is_older() => (self.connect_to_own_store().await?, false),
                Err(error) => return Err(error),
            },
        };
        connection.write_all(request).await?;
        on_sent();
        let mut response = Vec::new();
        connection.read_until(b'\n', &mut response).await?;
        if !response.ends_with(b"\n") {
            return Err(io::Error::other("it stopped during the request"));
        }
        let mut idle = self.idle();
        if is_reusable && idle.len() < MAX_IDLE {
            idle.push(connection);
        }
        Ok(response)
    }

    fn server_is_older(&self) -> bool {
        self.announcement().is_some_and(|server| !server.offers_store)
    }

    /// What the running server says about itself.
    pub(super) fn announcement(&self) -> Option<Announcement> {
        Announcement::read(&self.server.announcement)
    }

    async fn connect_to_own_store(&self) -> io::Result<Connection> {
        let (url, prefix, options) = &self.open_args;
        let store = self
            .own_store
            .get_or_try_init(|| url.open_with(prefix, options))
            .await
            .map_err(io::Error::other)?;
        StoreService::new(Arc::downgrade(store)).connect("").await.map(Connection::new)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for ConnectionPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ConnectionPool").field(&self.server.socket).finish()
    }
}
