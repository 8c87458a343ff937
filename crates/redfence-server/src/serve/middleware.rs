//! The steps before and after every handler. They are one layer, because axum copies all the layers below each one for
//! every request.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, MatchedPath, Request, State};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::access::{authenticate, check_host};
use super::admission::admit;
use super::buffers::close_if_unread;
use super::observe::observe;
use super::problem::{Problem, rejection_as_problem};
use super::state::ServerState;

/// The time limit of a request, including its upload. It covers the maximum wait and the nodes' replies.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);

/// Whom a route serves, which decides what its requests must pass.
#[derive(Clone, Copy)]
pub(super) enum Audience {
    /// The API.
    Client,
    /// Fixed documents, and paths without a route. They reveal no data, and so need no token.
    Browser,
    /// Probes. They skip the host check too, because an orchestrator may use any host name.
    Orchestrator,
}

pub(super) async fn handle(
    State((server, audience)): State<(Arc<ServerState>, Audience)>,
    request: Request,
    next: Next,
) -> Response {
    let server = &server;
    let run = |request| within_timeout(check_and_run(server, audience, request, next));
    let mut response = observe(&server.telemetry, request, |request| close_if_unread(request, run)).await;
    // This tells a load balancer which leases to route to this server.
    if let Ok(server_id) = HeaderValue::from_str(&server.leases.server_id) {
        response.headers_mut().insert("redfence-server", server_id);
    }
    response
}

async fn check_and_run(
    server: &Arc<ServerState>,
    audience: Audience,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    match audience {
        Audience::Client => {
            check_host(&server.hosts, &request)?;
            // This precedes the admission, so that only known clients use up capacity.
            authenticate(&server.access, &mut request)?;
        }
        Audience::Browser => {
            check_host(&server.hosts, &request)?;
            return Ok(next.run(request).await);
        }
        Audience::Orchestrator => {}
    }
    // The admission limits bodies.
    DefaultBodyLimit::disable().apply(&mut request);
    let route = request.extensions().get::<MatchedPath>().cloned().ok_or_else(Problem::aborted)?;
    admit(server, &route, request, next).await
}

/// Enforces [`REQUEST_TIMEOUT`].
async fn within_timeout(responding: impl Future<Output = Result<Response, Problem>>) -> Response {
    let Ok(response) = tokio::time::timeout(REQUEST_TIMEOUT, responding).await else {
        let detail = "the request took too long; it may have been applied";
        return Problem::new(StatusCode::REQUEST_TIMEOUT, "too_slow", detail).into_response();
    };
    rejection_as_problem(response.into_response()).await
}
