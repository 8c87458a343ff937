//! A client's pool of connections to the store socket of a shared server.

use std::sync::MutexGuard;
use std::time::Duration;
use std::{fmt, io};

use redfence::memory::StoreError;
use redfence::sync::Mutex;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use super::error::{SERVER_NAME, WireError};
use super::wire::Request;
use crate::announcement::Announcement;
use crate::global::StoreServer;

/// The pause between attempts while the server restarts.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

const MAX_IDLE: usize = 8;

/// A request gets an additional second for this many bytes.
const BYTES_PER_SECOND: usize = 64 << 10;

type Connection = BufReader<UnixStream>;

pub(super) struct ConnectionPool {
    server: StoreServer,
    pub(super) timeout: Duration,
    idle: Mutex<Vec<Connection>>,
}

impl ConnectionPool {
    pub(super) fn new(server: StoreServer, timeout: Duration) -> Self {
        Self { server, timeout, idle: Mutex::default() }
    }

    /// Sends a request, and retries while the server restarts. A commit that was sent is never repeated.
    pub(super) async fn call<T: DeserializeOwned>(&self, request: Request) -> Result<T, StoreError> {
        let mut line = serde_json::to_vec(&request)
            .map_err(|error| StoreError::Invalid { problem: error.to_string() })?;
        line.push(b'\n');
        let timeout =
            self.timeout.saturating_add(Duration::from_secs((line.len() / BYTES_PER_SECOND) as u64));
        let mut in_doubt = false;
        let mut cause = io::Error::from(io::ErrorKind::TimedOut);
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
        let mut connection = match idle {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        connection.write_all(request).await?;
        on_sent();
        let mut response = Vec::new();
        connection.read_until(b'\n', &mut response).await?;
        if !response.ends_with(b"\n") {
            return Err(io::Error::other("it stopped during the request"));
        }
        let mut idle = self.idle();
        if idle.len() < MAX_IDLE {
            idle.push(connection);
        }
        Ok(response)
    }

    /// After a crash, any client can restart the server with its own release, so each connection is checked.
    async fn connect(&self) -> io::Result<Connection> {
        let stream = UnixStream::connect(&self.server.socket).await?;
        let Some(announced) = Announcement::read(&self.server.announcement) else {
            return Err(io::Error::other("it is not ready"));
        };
        if announced.is_too_old() {
            return Err(io::Error::other(format!(
                "it is too old ({}); end the clients of that release",
                announced.version
            )));
        }
        Ok(Connection::new(stream))
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock()
    }
}

impl fmt::Debug for ConnectionPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ConnectionPool").field(&self.server.socket).finish()
    }
}
