//! Admission control. Heartbeats, releases and probes are always admitted.

use std::sync::Arc;
use std::time::Duration;

use axum::body::HttpBody;
use axum::extract::{MatchedPath, Request};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use tokio::sync::Semaphore;
use tower::limit::ConcurrencyLimit;
use tower::{Service, ServiceExt};
use tracing::Instrument;

use super::buffers::{Format, MAX_UNCOUNTED_BYTES};
use super::capacity::Capacity;
use super::connections::Connection;
use super::headers::RELEASE_HEADER;
use super::problem::Problem;
use super::state::ServerState;
use super::turn::wait_for_turn;

/// How long a read may wait for a permit.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// Determines which limits apply to a request, and on which threads it runs.
enum RequestClass<'a> {
    AlwaysAdmitted,
    Stream,
    Read(&'a Arc<Semaphore>),
    /// Runs on the connection's runtime instead of the store's threads, unless its body is large. An MCP tool
    /// that uses the store moves its own work to those threads.
    Inline,
    /// Has little to compute, unless its body is large. Its handler moves a large response to the store's threads.
    Light,
    Ordinary,
}

impl<'a> RequestClass<'a> {
    fn of(capacity: &'a Capacity, method: &Method, route: &str) -> Self {
        match (method.as_str(), route) {
            (
                _,
                "/v1/leases/{lease_id}"
                | "/v1/leases/{lease_id}/heartbeat"
                | "/healthz"
                | "/readyz"
                | "/metrics",
            )
            | ("DELETE", "/mcp") => Self::AlwaysAdmitted,
            ("GET", "/v1/leases/{lease_id}/events" | "/mcp") => Self::Stream,
            ("GET" | "HEAD", "/v1/memory/{key}" | "/v1/entries/{key}") => Self::Read(&capacity.value_reads),
            (
                _,
                "/v1/memory"
                | "/v1/search"
                | "/v1/keys"
                | "/v1/tasks/{queue}/dead"
                | "/v1/tasks/{queue}/open",
            ) => Self::Read(&capacity.page_reads),
            ("GET" | "HEAD", "/v1/history/{key}") => Self::Read(&capacity.page_reads),
            (_, "/v1/locks" | "/v1/overview") => Self::Read(&capacity.lock_listings),
            (_, "/v1/leases" | "/v1/leases/batch" | "/v1/leaders/{election}" | "/mcp") => Self::Inline,
            (
                _,
                "/v1/memory/{key}"
                | "/v1/tasks/{queue}/claim"
                | "/v1/tasks/{queue}/complete"
                | "/v1/tasks/{queue}/results",
            )
            | ("POST", "/v1/tasks/{queue}") => Self::Light,
            _ => Self::Ordinary,
        }
    }
}

/// Refuses a request that exceeds a limit. An admitted one keeps its permits until its response has been
/// sent, which tower's limit alone would not do.
pub(super) async fn admit(
    server: &Arc<ServerState>,
    route: &MatchedPath,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let capacity = &server.capacity;
    let buffers = &server.capacity.buffers;
    let connection = request.extensions_mut().remove::<Arc<Connection>>();
    let class = RequestClass::of(capacity, request.method(), route.as_str());
    if let RequestClass::AlwaysAdmitted = class {
        let (request, _) = buffers.receive(request, MAX_UNCOUNTED_BYTES, Format::Raw).await?;
        let _busy = connection.as_ref().map(Connection::busy);
        return Ok(next.run(request).await);
    }
    let slot = Arc::clone(&capacity.requests).try_acquire_owned();
    let slot = slot.map_err(|_| Problem::overloaded("requests in progress (--max-connections)"))?;
    let waiter = matches!(class, RequestClass::Stream).then(|| capacity.waiter_permit()).transpose()?;
    let busy = connection.as_ref().map(Connection::busy);
    buffers.check_overdraft()?;
    let is_raw_value = route.as_str() == "/v1/memory/{key}";
    let format = if is_raw_value { Format::Raw } else { Format::Json };
    let (mut request, received) = buffers.receive(request, server.limits.body, format).await?;
    let is_small = request.body().size_hint().lower() <= MAX_UNCOUNTED_BYTES as u64;
    let response = match class {
        RequestClass::Read(permits) => {
            // A read that waits for its turn must not hold one of the few permits.
            wait_for_turn(server, &mut request).await?;
            let mut limited = ConcurrencyLimit::with_semaphore(next, Arc::clone(permits));
            let ready = tokio::time::timeout(QUEUE_TIMEOUT, ServiceExt::<Request>::ready(&mut limited)).await;
            let Ok(ready) = ready.map_err(|_| Problem::overloaded("queued reads"))?;
            let reading = ready.call(request);
            let read = if is_raw_value {
                server.run_light(reading).await
            } else {
                server.workers.run(reading).await
            };
            let Ok(response) = read.ok_or_else(Problem::aborted)?;
            response
        }
        // Only this request may end the lease that it offers, so it must finish although its client disconnects.
        RequestClass::Light | RequestClass::Ordinary
            if request.headers().get(RELEASE_HEADER).is_some_and(|release| release == "offer") =>
        {
            let server = Arc::clone(server);
            let writing = async move {
                let writing = next.run(request);
                if is_small { server.run_light(writing).await } else { server.workers.run(writing).await }
            };
            tokio::spawn(writing.in_current_span()).await.ok().flatten().ok_or_else(Problem::aborted)?
        }
        RequestClass::Stream | RequestClass::Inline if is_small => next.run(request).await,
        RequestClass::Light if is_small => {
            server.run_light(next.run(request)).await.ok_or_else(Problem::aborted)?
        }
        _ => server.workers.run(next.run(request)).await.ok_or_else(Problem::aborted)?,
    };
    drop(received);
    let size = response.body().size_hint().exact().map(|size| size as usize);
    let mut charge = buffers.charge();
    match size {
        Some(..=MAX_UNCOUNTED_BYTES) => return Ok(response),
        // A response can be replaced with `overloaded` only if its request changed nothing.
        Some(size) if matches!(class, RequestClass::Read(_)) || response.status().is_client_error() => {
            charge.grow_to(size)?
        }
        _ => {}
    }
    Ok(response.map(|body| charge.send(body, busy, [Some(slot), waiter])))
}
