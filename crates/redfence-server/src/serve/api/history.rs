//! What writes have erased from a value.

use std::time::UNIX_EPOCH;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use redfence::memory::recipes::{Erased, History, HistoryError, HistoryRecord};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::durations::millis;
use super::memory::{Stored, recall_write, store_problem, write_value};
use crate::serve::blob::Blob;
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::{ServerState, StateExtractor};
use crate::service::client::Client;
use crate::service::content::{Content, Kept};
use crate::service::keys::checked_client_key;
use crate::service::versions::without_effect;

/// What one write has erased.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = HistoryRecord)]
pub(super) struct Record {
    /// The version that the write has replaced.
    version: u64,
    /// When, in Unix milliseconds.
    time_ms: u64,
    /// The name of the writer's bearer token.
    client: String,
    /// The name that the writer has given itself. Nothing verifies it.
    agent: String,
    /// `value`, `passage`, or `too_large` for a value that was not kept.
    kind: &'static str,
    /// The erased value or passage.
    #[serde(skip_serializing_if = "Option::is_none")]
    old: Option<Blob>,
    /// The text that has replaced a passage.
    #[serde(skip_serializing_if = "Option::is_none")]
    new: Option<Blob>,
}

impl From<HistoryRecord> for Record {
    fn from(record: HistoryRecord) -> Self {
        let kind = record.erased.kind();
        let (old, new) = match record.erased {
            Erased::Value(value) => (Some(value.into()), None),
            Erased::Passage { old, new } => (Some(old.into()), Some(new.into())),
            Erased::TooLarge { .. } => (None, None),
        };
        let time_ms = millis(record.time.duration_since(UNIX_EPOCH).unwrap_or_default());
        Self { version: record.version, time_ms, client: record.client, agent: record.agent, kind, old, new }
    }
}

/// Some of a key's records.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct HistoryPage {
    /// Newest first within this page.
    records: Vec<Record>,
    /// Present if there are more. Send it as `after`.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Cursor {
    /// The `next` of the previous page.
    after: Option<String>,
}

/// The value to restore.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Restore {
    /// The `version` of a record of the kind `value`.
    version: u64,
}

/// Lists what MCP's tools and writes with `history` have erased from a value.
///
/// This needs the rights `read` and `write`, like the other calls of a history.
#[utoipa::path(get, path = "/v1/history/{key}", tag = "memory", operation_id = "list_history",
    params(Cursor, ("key" = String, Path, description = "Name of the value")),
    responses((status = 200, description = "About 4 MiB of records", body = HistoryPage)))]
pub(super) async fn list(
    State(server): StateExtractor,
    client: Client,
    Path(key): Path<String>,
    Query(cursor): Query<Cursor>,
) -> Result<Json<HistoryPage>, Problem> {
    let page = history_of(&server, &client, &key)?.page(cursor.after.as_deref()).await;
    let (mut records, next) = page.map_err(|error| store_problem(&without_effect(error)))?;
    records.sort_by_key(|record| std::cmp::Reverse(record.version));
    Ok(Json(HistoryPage { records: records.into_iter().map(Record::from).collect(), next }))
}

/// Erases the history of a value. The value stays.
#[utoipa::path(delete, path = "/v1/history/{key}", tag = "memory", operation_id = "erase_history",
    params(("key" = String, Path, description = "Name of the value")),
    responses((status = 204, description = "No record remains")))]
pub(super) async fn erase(
    State(server): StateExtractor,
    client: Client,
    Path(key): Path<String>,
) -> Result<StatusCode, Problem> {
    history_of(&server, &client, &key)?.erase().await.map_err(|error| store_problem(&error))?;
    Ok(StatusCode::NO_CONTENT)
}

/// Writes a recorded value again, and records the one that it replaces.
///
/// If the value had an expiry, it gets the time that it had left. The embeddings that a client gave it are not restored.
#[utoipa::path(post, path = "/v1/history/{key}/restore", tag = "memory", operation_id = "restore_value",
    request_body = Restore,
    params(
        ("key" = String, Path, description = "Name of the value"),
        ("if-match" = String, Header, description = "The current version, which this write replaces"),
        ("idempotency-key" = Option<String>, Header, description = "1 to 255 bytes; new for each write, and remembered for 10 minutes"),
        ("redfence-lease" = Option<String>, Header, description = "The `lease_id` of a lock, of a claim, or both, separated by a comma. The request is fenced with each"),
    ), responses(
    (status = 200, description = "Written, by this request or an earlier one with the same idempotency key", body = Stored),
    (status = 404, description = "`missing`: the history has no whole value of this version", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 409, description = "`fenced`: the store has seen a newer fencing token", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 410, description = "`lost`: the lease has ended", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 412, description = "`conflict`: the value has changed; `version` and `value` are the current ones", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 503, description = "`unknown`: send it again with the same `Idempotency-Key`", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn restore(
    State(server): StateExtractor,
    client: Client,
    Path(key): Path<String>,
    headers: HeaderMap,
    Json(Restore { version }): Json<Restore>,
) -> Result<Response, Problem> {
    let identity = format!("restore {version} ");
    let content = Content { value: Some(&[]), identity: Some(identity.as_bytes()), ..Content::default() };
    let (value, ttl) = match history_of(&server, &client, &key)?.value_at(version).await {
        Ok(recorded) => recorded,
        Err(HistoryError::Store(error)) => return Err(store_problem(&without_effect(error))),
        Err(error) => {
            // The record of an earlier copy of this request may have taken the place of the restored one.
            let earlier = recall_write(&server, &client, &key, &headers, content).await?;
            return earlier.ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "missing", error));
        }
    };
    let ttl_ms = Some(ttl.map(|ttl| millis(ttl).max(1)));
    let content = Content { value: Some(&value), ttl_ms, kept: Kept::Value, ..content };
    write_value(&server, &client, &key, &headers, content).await
}

/// What a write keeps whose request has this value of `history`.
pub(super) fn kept(server: &ServerState, history: bool) -> Result<Kept<'static>, Problem> {
    if !history {
        return Ok(Kept::Nothing);
    }
    if !server.memory.store().capabilities().transactions {
        let detail = "a history needs a store with transactions";
        return Err(Problem::new(StatusCode::NOT_IMPLEMENTED, "unsupported", detail));
    }
    Ok(Kept::Value)
}

fn history_of(server: &ServerState, client: &Client, key: &str) -> Result<History, Problem> {
    Ok(server.history(client, checked_client_key(key).map_err(|error| store_problem(&error))?)?)
}
