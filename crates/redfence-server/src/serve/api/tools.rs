//! `/mcp`: the tools of `redfence mcp` for the clients of this server.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::routing::{MethodRouter, any};
use redfence::sync::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::sync::Semaphore;

use crate::mcp::http::{Endpoint, SESSION_HEADER, endpoint};
use crate::mcp::retention::ResultBudget;
use crate::serve::problem::Problem;
use crate::serve::state::{Limits, ServerState, StateExtractor};
use crate::service::client::Client;

/// Each client has its own endpoint and session table, so a session ID is unknown under any other token.
pub(super) fn route(server: &Arc<ServerState>) -> MethodRouter<Arc<ServerState>> {
    let Limits { hold, body, .. } = server.limits;
    let sessions = Arc::new(Semaphore::new(server.max_sessions.min(Semaphore::MAX_PERMITS)));
    let retention = ResultBudget::new(server.max_retained);
    let endpoints = Arc::<Mutex<BTreeMap<Arc<str>, Endpoint>>>::default();
    any(move |State(server): StateExtractor, client: Client, request: Request| async move {
        let opens_session = !request.headers().contains_key(SESSION_HEADER);
        let request = require_session(request, opens_session).await?;
        if opens_session && sessions.available_permits() == 0 {
            return Err(too_many_sessions());
        }
        let name = Arc::clone(&client.name);
        let create = || {
            endpoint(
                Arc::clone(&server.service),
                client,
                server.tools.clone(),
                hold,
                body,
                sessions,
                retention,
            )
        };
        let endpoint = endpoints.lock().entry(name).or_insert_with(create).clone();
        let ends_session = request.method() == Method::DELETE;
        let mut response = endpoint.handle(request).await;
        // The session has ended by now. After rmcp's 202, the Python SDK warns that it has not.
        if ends_session && response.status() == StatusCode::ACCEPTED {
            *response.status_mut() = StatusCode::NO_CONTENT;
        }
        // Another request took the last permit, which rmcp reports as an internal error.
        if opens_session && response.status() == StatusCode::INTERNAL_SERVER_ERROR {
            return Err(too_many_sessions());
        }
        if !opens_session && response.status() == StatusCode::NOT_FOUND {
            let detail = "this server does not know the MCP session; initialize a new one";
            return Err(Problem::new(StatusCode::NOT_FOUND, "no_such_call", detail));
        }
        Ok(response)
    })
}

/// What tells whether a message belongs to a session. Parsing it skips the arguments without decoding them.
#[derive(Default, Deserialize)]
struct Envelope {
    method: Option<String>,
    params: Option<Params>,
}

#[derive(Deserialize)]
struct Params {
    #[serde(rename = "_meta")]
    meta: Option<Meta>,
}

#[derive(Deserialize)]
struct Meta {
    /// Protocol 2026-07-28 sends them with each request, which rmcp then serves outside any session.
    #[serde(rename = "io.modelcontextprotocol/clientCapabilities")]
    capabilities: Option<IgnoredAny>,
}

/// Refuses a call that would get a session of its own, whose locks and claims would end with the answer. After a 400
/// that is no error of MCP, a client falls back on `initialize`.
async fn require_session(request: Request, opens_session: bool) -> Result<Request, Problem> {
    if request.method() != Method::POST {
        return Ok(request);
    }
    let (parts, body) = request.into_parts();
    // The admission has already read the body, within its limit.
    let body = to_bytes(body, usize::MAX).await.map_err(|_| Problem::aborted())?;
    let envelope: Envelope = serde_json::from_slice(&body).unwrap_or_default();
    let capabilities = envelope.params.and_then(|params| params.meta?.capabilities);
    let is_outside_session = opens_session || capabilities.is_some();
    if is_outside_session && envelope.method.as_deref() != Some("initialize") {
        let detail = "locks and claims need an MCP session; send initialize, and then its Mcp-Session-Id";
        return Err(Problem::new(StatusCode::BAD_REQUEST, "invalid", detail));
    }
    Ok(Request::from_parts(parts, Body::from(body)))
}

fn too_many_sessions() -> Problem {
    let detail = "the server has reached --max-sessions; close a session or try again later";
    Problem::new(StatusCode::TOO_MANY_REQUESTS, "too_many_sessions", detail)
}
