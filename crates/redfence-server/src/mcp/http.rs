//! Serves the MCP tools to many clients over HTTP.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::DEFAULT_TTL;
use rmcp::transport::streamable_http_server::session::local::LocalSessionManager;
use rmcp::transport::{StreamableHttpServerConfig, StreamableHttpService};
use tokio::sync::Semaphore;

use super::retention::{RESULT_TTL, ResultBudget};
use super::session::Session;
use super::settings::{Terms, Tools};
use crate::service::Service;
use crate::service::client::Client;

/// How long a lock is kept without `lock_extend`. It is short because models forget to release.
const MAX_HOLD: Duration = Duration::from_mins(5);

pub(crate) type Endpoint = StreamableHttpService<Session, LocalSessionManager>;

/// Creates the endpoint for one client's sessions. A session ends, and releases its locks, when the client
/// closes it or has been idle for the maximum hold.
pub(crate) fn endpoint(
    service: Arc<Service>,
    client: Client,
    tools: Vec<Tools>,
    max_hold: Duration,
    max_body: usize,
    session_permits: Arc<Semaphore>,
    retention: ResultBudget,
) -> Endpoint {
    let terms = Terms { ttl: DEFAULT_TTL, max_hold: MAX_HOLD.min(max_hold) };
    let mut manager = LocalSessionManager::default();
    manager.session_config.keep_alive = Some(terms.max_hold);
    manager.session_config.completed_cache_ttl = RESULT_TTL;
    let config = StreamableHttpServerConfig::default()
        .with_max_request_body_bytes(max_body)
        .with_cancellation_token(service.stop.child_token())
        // The HTTP server has already checked the `Host` header.
        .disable_allowed_hosts();
    let session = move || {
        let permit = Arc::clone(&session_permits)
            .try_acquire_owned()
            .map_err(|_| std::io::Error::other("too many sessions"))?;
        Ok(Session::new(Arc::clone(&service), client.clone(), terms, &tools).over_http(
            permit,
            retention.clone(),
            max_hold,
        ))
    };
    StreamableHttpService::new(session, Arc::new(manager), config)
}
