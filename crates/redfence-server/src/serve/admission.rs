//! Admission control. Heartbeats, releases and probes are always admitted.

use std::sync::Arc;
use std::time::Duration;

use axum::body::HttpBody;
use axum::extract::{MatchedPath, Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use tokio::sync::Semaphore;
use tower::limit::ConcurrencyLimit;
use tower::{Service, ServiceExt};

use super::buffers::{Format, SMALL};
use super::capacity::Capacity;
use super::connections::Connection;
use super::daemon::Daemon;
use super::problem::Problem;

/// How long a read may wait for its turn.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

enum Lane<'a> {
    Essential,
    Stream,
    Read(&'a Arc<Semaphore>),
    /// Does not wait for the store's threads, unless its body is large. MCP tools move there themselves.
    Direct,
    Ordinary,
}

impl<'a> Lane<'a> {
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
            | ("DELETE", "/mcp") => Self::Essential,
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
            (_, "/v1/locks" | "/v1/overview") => Self::Read(&capacity.lock_listings),
            (_, "/v1/leases" | "/v1/leases/batch" | "/v1/leaders/{election}" | "/mcp") => Self::Direct,
            _ => Self::Ordinary,
        }
    }
}

/// Refuses a request for which there is no room. An admitted one keeps its share until its response has
/// been sent, which tower's limit alone would not do.
pub(super) async fn admit(
    State(daemon): State<Arc<Daemon>>,
    route: MatchedPath,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (capacity, buffers) = (&daemon.capacity, &daemon.capacity.buffers);
    let connection = request.extensions_mut().remove::<Arc<Connection>>();
    let lane = Lane::of(capacity, request.method(), route.as_str());
    if let Lane::Essential = lane {
        let (request, _) = buffers.receive(request, SMALL, Format::Raw).await?;
        let _busy = connection.as_ref().map(Connection::busy);
        return Ok(next.run(request).await);
    }
    let slot = Arc::clone(&capacity.requests).try_acquire_owned();
    let slot = slot.map_err(|_| Problem::overloaded("requests in progress (--max-connections)"))?;
    let waiter = matches!(lane, Lane::Stream).then(|| capacity.waiter()).transpose()?;
    let busy = connection.as_ref().map(Connection::busy);
    buffers.check_overdraft()?;
    let format = if route.as_str() == "/v1/memory/{key}" { Format::Raw } else { Format::Json };
    let (request, received) = buffers.receive(request, daemon.limits.body, format).await?;
    let response = match lane {
        Lane::Read(turns) => {
            let mut limited = ConcurrencyLimit::with_semaphore(next, Arc::clone(turns));
            let ready = tokio::time::timeout(QUEUE_TIMEOUT, ServiceExt::<Request>::ready(&mut limited)).await;
            let Ok(ready) = ready.map_err(|_| Problem::overloaded("queued reads"))?;
            let Ok(response) = daemon.workers.run(ready.call(request)).await.ok_or_else(Problem::aborted)?;
            response
        }
        Lane::Stream | Lane::Direct if request.body().size_hint().lower() <= SMALL as u64 => {
            next.run(request).await
        }
        _ => daemon.workers.run(next.run(request)).await.ok_or_else(Problem::aborted)?,
    };
    drop(received);
    let size = response.body().size_hint().exact().map(|size| size as usize);
    let mut charge = buffers.charge();
    match size {
        Some(..=SMALL) => return Ok(response),
        // Only the response to a request that changed nothing can be withheld.
        Some(size) if matches!(lane, Lane::Read(_)) || response.status().is_client_error() => {
            charge.grow_to(size)?
        }
        _ => {}
    }
    Ok(response.map(|body| charge.send(body, busy, [Some(slot), waiter])))
}
