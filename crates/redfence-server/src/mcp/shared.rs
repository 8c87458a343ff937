//! The same tools for many clients of one server, over HTTP.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::DEFAULT_TTL;
use rmcp::transport::streamable_http_server::session::local::LocalSessionManager;
use rmcp::transport::{StreamableHttpServerConfig, StreamableHttpService};
use tokio::sync::Semaphore;

use super::retention::{RESUMABLE, Retention};
use super::session::Session;
use super::settings::{Terms, Tools};
use crate::service::Service;
use crate::service::client::Client;

/// Models forget to release.
const MAX_HOLD: Duration = Duration::from_secs(300);

pub(crate) type Endpoint = StreamableHttpService<Session, LocalSessionManager>;

/// The sessions of one client. The locks of a session end with it: when the client says so, or has not
/// been heard of for the longest hold.
pub(crate) fn endpoint(
    service: Arc<Service>,
    client: Client,
    tools: Vec<Tools>,
    max_hold: Duration,
    max_body: usize,
    places: Arc<Semaphore>,
    retention: Retention,
) -> Endpoint {
    let terms = Terms { ttl: DEFAULT_TTL, max_hold: MAX_HOLD.min(max_hold) };
    let mut manager = LocalSessionManager::default();
    manager.session_config.keep_alive = Some(terms.max_hold);
    manager.session_config.completed_cache_ttl = RESUMABLE;
    let config = StreamableHttpServerConfig::default()
        .with_max_request_body_bytes(max_body)
        .with_cancellation_token(service.stop.child_token())
        // The server has asked already under which name it is called.
        .disable_allowed_hosts();
    let session = move || {
        let place = Arc::clone(&places)
            .try_acquire_owned()
            .map_err(|_| std::io::Error::other("too many sessions"))?;
        Ok(Session::new(Arc::clone(&service), client.clone(), terms, &tools).over_http(
            place,
            retention.clone(),
            max_hold,
        ))
    };
    StreamableHttpService::new(session, Arc::new(manager), config)
}
