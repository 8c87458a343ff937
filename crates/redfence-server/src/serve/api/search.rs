//! Listings, and search by text, filter and embedding.

use axum::Json;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use redfence::memory::{self, Entry, Filter};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::conditions;
use super::entries::{Record, Vector};
use super::memory::store_problem;
use crate::serve::blob::Blob;
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::StateExtractor;
use crate::service::client::Client;
use crate::service::search::MAX_SCANNED_KEYS;

const MAX_KEYS: usize = 10_000;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Search {
    /// Only keys that begin with this.
    #[serde(default)]
    prefix: String,
    /// Only entries whose key or value contains this text, ignoring case.
    #[serde(default)]
    text: String,
    /// Only keys after this one. Pass `next` of the previous page.
    after: Option<String>,
    /// Maximum number of values to return, 1 to 1000.
    #[serde(default = "default_limit")]
    limit: usize,
}

fn default_limit() -> usize {
    100
}

/// A page of search results.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Found {
    /// In key order.
    items: Vec<Item>,
    /// Present if there may be more: pass it as `after`.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// One value.
#[derive(Debug, Serialize, ToSchema)]
struct Item {
    key: String,
    version: u64,
    value: Blob,
}

/// Lists values, optionally filtered by prefix and text.
#[utoipa::path(get, path = "/v1/memory", tag = "memory", operation_id = "search_memory",
    params(
        Search,
        ("redfence-lease" = Option<String>, Header, description = "The `lease_id` of a claim, for which the versions of the returned items are recorded. A lock's is ignored"),
    ),
    responses((status = 200, description = "One page", body = Found)))]
pub(super) async fn list(
    State(server): StateExtractor,
    client: Client,
    Query(search): Query<Search>,
    headers: HeaderMap,
) -> Result<Json<Found>, Problem> {
    let claimed = server.claim_memory(&client, &headers)?;
    let reader = server.reader(&client, &search.prefix)?.under_claim(claimed.as_ref());
    check_request(&headers, search.limit, MAX_SCANNED_KEYS)?;
    let (hits, next) = reader
        .search(&search.text, search.after.as_deref(), search.limit)
        .await
        .map_err(|error| store_problem(&error))?;
    let item = |Entry { key, version, value, .. }| Item { key, version, value: value.into() };
    let items = hits.into_iter().map(item).collect();
    Ok(Json(Found { items, next }))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyRange {
    /// Only keys that begin with this.
    #[serde(default)]
    prefix: String,
    /// `next` of the previous page.
    after: Option<String>,
    /// Maximum number of keys to return, 1 to 10000.
    #[serde(default = "default_limit")]
    limit: usize,
}

/// A page of keys, in byte order.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Keys {
    keys: Vec<String>,
    /// Present if there may be more: pass it as `after`.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// Lists keys without their values.
#[utoipa::path(get, path = "/v1/keys", tag = "memory", operation_id = "list_keys", params(KeyRange),
    responses((status = 200, description = "One page", body = Keys)))]
pub(super) async fn keys(
    State(server): StateExtractor,
    client: Client,
    Query(range): Query<KeyRange>,
    headers: HeaderMap,
) -> Result<Json<Keys>, Problem> {
    let reader = server.reader(&client, &range.prefix)?;
    check_request(&headers, range.limit, MAX_KEYS)?;
    let keys =
        reader.keys(range.after.as_deref(), range.limit).await.map_err(|error| store_problem(&error))?;
    Ok(Json(Keys { next: keys.get(range.limit - 1).cloned(), keys }))
}

/// A search. All of its conditions must hold.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Criteria {
    /// Only keys that begin with this.
    prefix: String,
    /// Words that must all occur in the key or the value, ignoring case.
    text: Option<String>,
    /// Conditions on a JSON value, as in `{"kind": "fact", "year": {"$gte": 2020}}`.
    #[schema(value_type = Option<Object>)]
    filter: Option<serde_json::Value>,
    /// Orders by cosine similarity to this embedding.
    #[schema(value_type = Option<Vec<f32>>)]
    vector: Option<Vector>,
    /// Text for the server to embed, instead of `vector`. Needs `--embeddings-url`.
    query: Option<String>,
    /// With a vector, lists values without an embedding after the others.
    include_unembedded: bool,
    /// Orders by the time of the last write instead of by key.
    newest_first: bool,
    /// Only keys after this one.
    after: Option<String>,
    /// The number of matches to skip.
    offset: u32,
    /// Maximum number of items to return, 1 to 1000. Default: 100.
    limit: Option<usize>,
    /// Returns the embeddings too.
    embeddings: bool,
    /// Restarts the TTL of the returned items, if the client may write them.
    refresh_ttl: bool,
}

/// A page of matches. It ends early when its values reach 4 MiB.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Matches {
    items: Vec<Record>,
    /// Whether to continue with a larger `offset`, or with `after`.
    more: bool,
    /// With `query`: how many values below `prefix` could not be ranked, for lack of a current embedding of this model. Omitted if 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    unembedded: Option<u64>,
    /// If `query` was too long for the model, the length of the part that was used.
    #[serde(skip_serializing_if = "Option::is_none")]
    query_bytes: Option<usize>,
    /// In key order, the `after` of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// Searches by embedding, JSON filter and text.
#[utoipa::path(post, path = "/v1/search", tag = "memory", operation_id = "search_entries", request_body = Criteria,
    params(("redfence-lease" = Option<String>, Header, description = "The `lease_id` of a claim, for which the versions of the returned items are recorded. A lock's is ignored")),
    responses(
    (status = 200, description = "One page", body = Matches),
    (status = 501, description = "`unsupported`: no vector search, or no embeddings service", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn search(
    State(server): StateExtractor,
    client: Client,
    headers: HeaderMap,
    Json(criteria): Json<Criteria>,
) -> Result<Json<Matches>, Problem> {
    let claimed = server.claim_memory(&client, &headers)?;
    let reader = server.reader(&client, &criteria.prefix)?.under_claim(claimed.as_ref());
    let mut query = memory::Query::prefix("").limit(criteria.limit.unwrap_or_else(default_limit));
    check_request(&headers, query.limit, MAX_SCANNED_KEYS)?;
    if let Some(filter) = &criteria.filter {
        query.filter = Filter::parse(filter).map_err(|error| store_problem(&error))?;
    }
    let mut query_bytes = None;
    match (criteria.vector, &criteria.query) {
        (vector, None) => query.near = vector.map(Vector::into_f32),
        (Some(_), Some(_)) => return Err(Problem::invalid("give vector or query, not both")),
        (None, Some(text)) if text.is_empty() => return Err(Problem::invalid("query must not be empty")),
        (None, Some(text)) => match server.embeddings.of_query(text).await {
            Ok(Some(embedded)) => {
                query_bytes = embedded.partial;
                embedded.apply_to(&mut query);
            }
            Ok(None) => {
                let detail = "this server has no --embeddings-url: send a vector instead of a query";
                return Err(Problem::new(StatusCode::NOT_IMPLEMENTED, "unsupported", detail));
            }
            Err(error) => return Err(Problem::new(StatusCode::BAD_GATEWAY, "embeddings", error)),
        },
    }
    query.text = criteria.text;
    query.after = criteria.after;
    query.offset = criteria.offset as usize;
    query.unembedded = criteria.include_unembedded;
    query.newest_first = criteria.newest_first;
    query.embeddings = criteria.embeddings;
    let by_key = query.near.is_none() && !query.newest_first;
    let found = match criteria.query {
        Some(_) => reader.query_by_meaning(query).await,
        None => reader.query(query).await.map(|page| (page, 0)),
    };
    let (page, unembedded) = found.map_err(|error| store_problem(&error))?;
    if criteria.refresh_ttl {
        // As for a single entry, this does not depend on the claim.
        let reader = server.reader(&client, &criteria.prefix)?;
        reader.refresh(&page.entries).await.map_err(|error| store_problem(&error))?;
    }
    let next = if page.more && by_key { page.entries.last().map(|entry| entry.key.clone()) } else { None };
    Ok(Json(Matches {
        items: page.entries.into_iter().map(Record::from).collect(),
        more: page.more,
        unembedded: (unembedded > 0).then_some(unembedded),
        query_bytes,
        next,
    }))
}

fn check_request(headers: &HeaderMap, limit: usize, max: usize) -> Result<(), Problem> {
    if !(1..=max).contains(&limit) {
        return Err(Problem::invalid(format_args!("limit: use 1 to {max}")));
    }
    conditions::refuse_all(headers)
}
