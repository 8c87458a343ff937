//! Serves the MCP tools to many clients over HTTP.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method};
use axum::response::{IntoResponse, Response};
use redfence::lock::DEFAULT_TTL;
use redfence::sync::Mutex;
use rmcp::RoleServer;
use rmcp::service::RequestContext;
use rmcp::transport::streamable_http_server::session::local::LocalSessionManager;
use rmcp::transport::{StreamableHttpServerConfig, StreamableHttpService};
use tokio::sync::Semaphore;

use super::holdings::Holdings;
use super::retention::{RESULT_TTL, ResultBudget};
use super::session::{FirstCallListener, Session};
use super::settings::{Terms, Tools};
use crate::service::Service;
use crate::service::client::Client;

/// How long a lock is kept without `lock_extend`. It is short because models forget to release.
const MAX_HOLD: Duration = Duration::from_mins(5);

pub(crate) const SESSION_HEADER: &str = "mcp-session-id";

/// The sessions of one client.
#[derive(Clone)]
pub(crate) struct Endpoint {
    service: Arc<Service>,
    transport: StreamableHttpService<Session, LocalSessionManager>,
    sessions: Arc<UsedSessions>,
}

impl Endpoint {
    pub(crate) async fn handle(&self, request: Request) -> Response {
        // rmcp only drops a session, whether its client has closed it or it was idle.
        if request.method() == Method::DELETE
            && let Some(id) = request.headers().get(SESSION_HEADER)
            && let Some(holdings) = self.sessions.take(id)
        {
            let service = Arc::clone(&self.service);
            // It must finish even if the client does not wait for the response.
            let _ = tokio::spawn(async move { holdings.leave_after_single_call(&service).await }).await;
        }
        self.transport.handle(request).await.into_response()
    }
}

/// The sessions that have called a tool, by their IDs.
#[derive(Default)]
struct UsedSessions(Mutex<HashMap<HeaderValue, Weak<Holdings>>>);

impl UsedSessions {
    fn add(&self, call: &RequestContext<RoleServer>, holdings: &Arc<Holdings>) {
        let Some(id) = call.extensions.get::<Parts>().and_then(|parts| parts.headers.get(SESSION_HEADER))
        else {
            return;
        };
        let mut sessions = self.0.lock();
        sessions.retain(|_, holdings| holdings.strong_count() > 0);
        sessions.insert(id.clone(), Arc::downgrade(holdings));
    }

    fn take(&self, id: &HeaderValue) -> Option<Arc<Holdings>> {
        self.0.lock().remove(id)?.upgrade()
    }
}

/// Creates the endpoint for one client's sessions. A session ends when the client closes it, or has
/// been idle for the maximum hold.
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
    let sessions = Arc::<UsedSessions>::default();
    let used = Arc::clone(&sessions);
    let on_first_call: FirstCallListener = Arc::new(move |call, holdings| used.add(call, holdings));
    let of_sessions = Arc::clone(&service);
    let new_session = move || {
        let permit = Arc::clone(&session_permits)
            .try_acquire_owned()
            .map_err(|_| std::io::Error::other("too many sessions"))?;
        let session = Session::new(Arc::clone(&of_sessions), client.clone(), terms, &tools);
        Ok(session.over_http(permit, retention.clone(), max_hold, Arc::clone(&on_first_call)))
    };
    Endpoint {
        service,
        transport: StreamableHttpService::new(new_session, Arc::new(manager), config),
        sessions,
    }
}
