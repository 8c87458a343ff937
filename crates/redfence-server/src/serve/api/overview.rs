//! The overview, and the page that shows it.

use axum::extract::{Query, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::Redirect;
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;
use utoipa::IntoParams;

use super::tasks::page_size;
use crate::overview::{Overview, Selection};
use crate::serve::problem::Problem;
use crate::serve::state::StateExtractor;
use crate::service::client::{Client, Right};

const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct OverviewQuery {
    /// Text that a name, or the label of a holder or waiter, must contain.
    #[serde(default)]
    filter: String,
    /// The most items of each section, 1 to 1000. Default: 100.
    limit: Option<usize>,
}

/// Returns the locks, leaders, queues and budgets that the client may see, and the health of the nodes and the store.
#[utoipa::path(get, path = "/v1/overview", tag = "server", operation_id = "read_overview", params(OverviewQuery),
    responses((status = 200, description = "The overview", body = Overview)))]
pub(super) async fn read(
    State(server): StateExtractor,
    client: Client,
    Query(OverviewQuery { filter, limit }): Query<OverviewQuery>,
) -> Result<Json<Overview>, Problem> {
    let [locks, memory] = [Right::Lock, Right::Read]
        .map(|right| client.prefix_for(right).or(client.prefix_for(Right::Overview)));
    if locks.is_none() && memory.is_none() {
        return Err(Problem::forbidden("the overview needs one of the rights overview, lock and read"));
    }
    Ok(Json(server.overview.collect(&Selection { filter, limit: page_size(limit)?, locks, memory }).await))
}

/// These files contain no data, so they need no token.
pub(super) fn page<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let file = |kind: &'static str, text: &'static str| {
        let headers = [
            (CONTENT_TYPE, kind),
            (CONTENT_SECURITY_POLICY, PAGE_POLICY),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (CACHE_CONTROL, "no-cache"),
        ];
        get(move || async move { (headers, text) })
    };
    Router::new()
        .route("/overview", file("text/html; charset=utf-8", include_str!("../../overview/page.html")))
        // The page's addresses are relative, so that it works behind a proxy's prefix.
        .route("/overview/", get(|| async { Redirect::permanent("../overview") }))
        .route("/overview.css", file("text/css", include_str!("../../overview/page.css")))
        .route("/overview.js", file("text/javascript", include_str!("../../overview/page.js")))
}
