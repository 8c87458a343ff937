//! The liveness and readiness probes, and the metrics route.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use serde::Serialize;
use utoipa::ToSchema;

use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::StateExtractor;

/// Whether locks can be acquired and memory can be written.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Ready {
    ready: bool,
    /// Whether locks can be acquired. If not, the log gives the reason.
    locks: bool,
    /// Number of lock nodes that responded without an error, whether or not they vote.
    nodes: usize,
    /// The quorum size.
    needed: usize,
    /// Whether the store accepts writes.
    store: bool,
    /// True if the server's role may only read the store, and absent otherwise. It affects neither `store` nor `ready`.
    #[serde(skip_serializing_if = "Option::is_none")]
    store_read_only: Option<bool>,
    /// Number of imports into the store that are running or were interrupted, if any. They do not affect `ready`.
    #[serde(skip_serializing_if = "Option::is_none")]
    unfinished_imports: Option<usize>,
}

/// Liveness probe. Succeeds while the process is running, even without a quorum.
#[utoipa::path(get, path = "/healthz", tag = "server", security(()), responses((
    status = 200, description = "The process is running", body = String, content_type = "text/plain",
    headers(("Redfence-Version" = String, description = "The server's release. Clients refuse a server without it as too old.")),
)))]
pub(super) async fn alive() -> impl IntoResponse {
    ([("redfence-version", env!("CARGO_PKG_VERSION"))], "ok\n")
}

/// Readiness probe. Succeeds if a quorum of nodes votes and the store accepts writes.
#[utoipa::path(get, path = "/readyz", tag = "server", security(()), responses(
    (status = 200, description = "Ready to serve clients", body = Ready),
    (status = 503, description = "Not ready", body = Ready),
))]
pub(super) async fn ready(State(server): StateExtractor) -> (StatusCode, Json<Ready>) {
    let health = server.health.check().await;
    let nodes = health.nodes;
    let needed = server.locks.quorum().needed();
    let store = health.store.is_ok();
    let ready = health.is_ready() && !server.stop.is_cancelled();
    let unfinished_imports = Some(health.unfinished_imports).filter(|imports| *imports > 0);
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let store_read_only = health.store_is_read_only.then_some(true);
    let locks = health.locks.is_ok();
    (status, Json(Ready { ready, locks, nodes, needed, store, store_read_only, unfinished_imports }))
}

/// Returns Prometheus metrics.
///
/// They contain no addresses, and no part of a lock name unless `--metrics-classes` is set.
#[utoipa::path(get, path = "/metrics", tag = "server", security(()), responses(
    (status = 200, description = "All metrics", body = String, content_type = "text/plain"),
    (status = 404, description = "`no_such_call`: `--metrics` serves them at another address", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn metrics(State(server): StateExtractor) -> Result<String, Problem> {
    let elsewhere = || {
        let detail = "the metrics are served at the address of --metrics";
        Problem::new(StatusCode::NOT_FOUND, "no_such_call", detail)
    };
    let metrics = server.metrics.as_ref().ok_or_else(elsewhere)?;
    server.health.refresh_metrics().await;
    Ok(metrics.render())
}
