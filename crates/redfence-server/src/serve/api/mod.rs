//! The HTTP routes, and the OpenAPI document that describes them (`docs/openapi.json`).

mod acquisition;
mod batches;
mod budgets;
mod claims;
mod conditions;
mod durations;
mod entries;
mod events;
mod guards;
mod health;
mod history;
mod inheritance;
mod leaders;
mod leases;
mod locked_update;
mod locks;
mod memory;
mod overview;
mod recipes;
mod results;
mod schemas;
mod search;
mod statuses;
mod task_status;
mod tasks;
#[cfg(feature = "mcp")]
mod tools;
mod transactions;
mod turns;
mod write_release;
mod writes;

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::http::{StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::routing::get;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::{Modify, OpenApi};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::middleware::{self, Audience};
use super::state::ServerState;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "redfence serve",
        description = "Locks with fencing tokens, and shared memory that checks them.\n\nA client can rely on a lock \
                       until the time it **sent the request** + 0.84 * `elapsed_ms` + `validity_ms`. The factor allows \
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

/// Builds the router with all routes and middleware.
pub(super) fn app(server: &Arc<ServerState>) -> Router {
    let (api, mut document) = OpenApiRouter::with_openapi(Document::openapi())
        .routes(routes!(leases::create))
        .routes(routes!(batches::create))
        .routes(routes!(leases::heartbeat))
        .routes(routes!(leases::release))
        .routes(routes!(events::stream))
        .routes(routes!(leaders::read))
        .routes(routes!(locks::list))
        .routes(routes!(locks::read))
        .routes(routes!(locks::break_lock))
        .routes(routes!(search::list))
        .routes(routes!(search::keys))
        .routes(routes!(search::search))
        .routes(routes!(entries::read, entries::write))
        .routes(routes!(memory::read, memory::write, memory::remove))
        .routes(routes!(transactions::commit))
        .routes(routes!(history::list, history::erase))
        .routes(routes!(history::restore))
        .routes(routes!(turns::end))
        .routes(routes!(turns::take, turns::renew))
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
        .routes(routes!(task_status::read))
        .routes(routes!(tasks::retry))
        .routes(routes!(tasks::cancel))
        .routes(routes!(tasks::purge))
        .routes(routes!(overview::read))
        .split_for_parts();
    #[cfg(feature = "mcp")]
    let api = api.route("/mcp", tools::route(server));
    let (probes, probes_document) = OpenApiRouter::new()
        .routes(routes!(health::alive))
        .routes(routes!(health::ready))
        .routes(routes!(health::metrics))
        .split_for_parts();
    document.merge(probes_document);
    statuses::add_common(&mut document);
    schemas::adjust(&mut document);
    let document = Bytes::from(document.to_pretty_json().unwrap_or_default() + "\n");
    let openapi_route = get(|| async move { ([(header::CONTENT_TYPE, "application/json")], document) });
    let pages = overview::page().route("/openapi.json", openapi_route).fallback(StatusCode::NOT_FOUND);
    let layer = |audience| from_fn_with_state((Arc::clone(server), audience), middleware::handle);
    pages
        .layer(layer(Audience::Browser))
        .merge(api.route_layer(layer(Audience::Client)))
        .merge(probes.route_layer(layer(Audience::Orchestrator)))
        .with_state(Arc::clone(server))
}
