//! The calls, and the document that describes them: `docs/openapi.json`.

mod acquisition;
mod batches;
mod budgets;
mod claims;
mod conditions;
mod durations;
mod entries;
mod events;
mod health;
mod leaders;
mod leases;
mod locks;
mod memory;
mod overview;
mod recipes;
mod results;
mod schemas;
mod search;
mod statuses;
mod tasks;
#[cfg(feature = "mcp")]
mod tools;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::get;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::{Modify, OpenApi};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::access::{authenticate, check_host};
use super::admission::admit;
use super::buffers::close_if_unread;
use super::daemon::{Daemon, Shared};
use super::observe::observe;
use super::problem::{Problem, described};

/// How long a whole request may take: the longest wait, and time for the nodes. Slow bodies end with it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(OpenApi)]
#[openapi(
    info(
        title = "redfence serve",
        description = "Locks with fencing tokens, and shared memory that checks them.\n\nA client can rely on a lock \
                       until the time it **sent the request** + `elapsed_ms` + `validity_ms`, minus an allowance \
                       for clock drift. Errors are problem details (RFC 9457); match on their `code`.",
        license(name = "MIT OR Apache-2.0", identifier = "MIT OR Apache-2.0"),
    ),
    tags(
        (name = "leases", description = "Locks that this server holds for its clients"),
        (name = "locks", description = "Locks of all clients, as the nodes report them"),
        (name = "memory", description = "Values with versions and fencing tokens"),
        (name = "budgets", description = "Spending limits with reservations"),
        (name = "tasks", description = "Task queues with expiring claims"),
        (name = "server", description = "Health checks and metrics"),
    ),
    modifiers(&Bearer),
    security(("bearer" = []), ()),
)]
struct Document;

struct Bearer;

impl Modify for Bearer {
    fn modify(&self, openapi: &mut utoipa::openapi::OpenApi) {
        let scheme = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
        openapi.components.get_or_insert_default().add_security_scheme("bearer", scheme);
    }
}

/// All calls with everything in front of them.
pub(super) fn app(daemon: &Arc<Daemon>) -> Router {
    let state = || Arc::clone(daemon);
    let (calls, mut document) = OpenApiRouter::with_openapi(Document::openapi())
        .routes(routes!(leases::create))
        .routes(routes!(batches::create))
        .routes(routes!(leases::heartbeat))
        .routes(routes!(leases::release))
        .routes(routes!(events::stream))
        .routes(routes!(leaders::read))
        .routes(routes!(locks::list))
        .routes(routes!(locks::look))
        .routes(routes!(locks::break_lock))
        .routes(routes!(search::list))
        .routes(routes!(search::keys))
        .routes(routes!(search::search))
        .routes(routes!(entries::read, entries::write))
        .routes(routes!(memory::read, memory::write, memory::remove))
        .routes(routes!(budgets::open, budgets::account))
        .routes(routes!(budgets::reserve))
        .routes(routes!(budgets::settle))
        .routes(routes!(budgets::settle_abandoned))
        .routes(routes!(tasks::add, tasks::count))
        .routes(routes!(tasks::claim))
        .routes(routes!(tasks::complete))
        .routes(routes!(results::complete))
        .routes(routes!(tasks::extend))
        .routes(routes!(tasks::give_back))
        .routes(routes!(tasks::open))
        .routes(routes!(tasks::dead))
        .routes(routes!(tasks::retry))
        .routes(routes!(tasks::purge))
        .routes(routes!(overview::read))
        .split_for_parts();
    #[cfg(feature = "mcp")]
    let calls = calls.route("/mcp", tools::route(daemon));
    // Only authenticated clients can use up capacity.
    let calls = calls
        .route_layer(from_fn_with_state(state(), admit))
        .route_layer(from_fn_with_state(daemon.access.clone(), authenticate));
    let (probes, probes_document) = OpenApiRouter::new()
        .routes(routes!(health::alive))
        .routes(routes!(health::ready))
        .routes(routes!(health::metrics))
        .split_for_parts();
    document.merge(probes_document);
    statuses::add_common(&mut document);
    schemas::adjust(&mut document);
    let document = Bytes::from(document.to_pretty_json().unwrap_or_default() + "\n");
    let described_by = get(|| async move { ([(header::CONTENT_TYPE, "application/json")], document) });
    calls
        .route("/openapi.json", described_by)
        .merge(overview::page())
        .layer(from_fn_with_state(Arc::clone(&daemon.hosts), check_host))
        // Probes come under whatever name an orchestrator uses.
        .merge(probes.route_layer(from_fn_with_state(state(), admit)))
        // `admit` limits bodies.
        .layer(DefaultBodyLimit::disable())
        .layer(from_fn(in_time))
        .layer(from_fn(described))
        .layer(from_fn(close_if_unread))
        .layer(from_fn_with_state(state(), identify))
        .layer(from_fn_with_state(daemon.telemetry.clone(), observe))
        .with_state(state())
}

/// Tells a load balancer which leases to route to this server.
async fn identify(State(daemon): Shared, request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    if let Ok(server) = HeaderValue::from_str(&daemon.leases.server) {
        response.headers_mut().insert("redfence-server", server);
    }
    response
}

/// Enforces [`REQUEST_TIMEOUT`].
async fn in_time(request: Request, next: Next) -> Result<Response, Problem> {
    let answered = tokio::time::timeout(REQUEST_TIMEOUT, next.run(request)).await;
    answered.map_err(|_| {
        Problem::new(
            StatusCode::REQUEST_TIMEOUT,
            "too_slow",
            "the request took too long; it may have been applied",
        )
    })
}
