//! Values as JSON documents, with their embeddings and expiry.

use std::time::{SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use redfence::memory::Entry;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::conditions;
use super::durations::millis;
use super::history::kept;
use super::memory::{Stored, fetch, store_problem, write_value};
use crate::serve::blob::Blob;
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::StateExtractor;
use crate::service::client::Client;
use crate::service::content::Content;

/// A value with its metadata. Times are Unix milliseconds on the store's clock.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Entry)]
pub(super) struct Record {
    key: String,
    version: u64,
    value: Blob,
    /// In a vector search, the cosine similarity of the closest embedding.
    #[serde(skip_serializing_if = "Option::is_none")]
    score: Option<f64>,
    /// Present if requested and not empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    embeddings: Vec<Vec<f32>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    created_at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    updated_at_ms: Option<u64>,
    /// The expiry time before any `refresh_ttl` of this request.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
    /// The TTL that the value was written with.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
}

impl From<Entry> for Record {
    fn from(entry: Entry) -> Self {
        let unix = |time: SystemTime| millis(time.duration_since(UNIX_EPOCH).unwrap_or_default());
        Self {
            key: entry.key,
            version: entry.version,
            value: entry.value.into(),
            score: entry.score,
            embeddings: entry.embeddings,
            created_at_ms: entry.created_at.map(unix),
            updated_at_ms: entry.updated_at.map(unix),
            expires_at_ms: entry.expires_at.map(unix),
            ttl_ms: entry.ttl.map(millis),
        }
    }
}

#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ReadOptions {
    /// Returns the embeddings too.
    embeddings: bool,
    /// Restarts the value's TTL, if the client may write it.
    refresh_ttl: bool,
}

/// Reads a value with its metadata.
#[utoipa::path(get, path = "/v1/entries/{key}", tag = "memory", operation_id = "read_entry",
    params(
        ReadOptions,
        ("key" = String, Path, description = "Name of the value"),
        ("redfence-lease" = Option<String>, Header, description = "The `lease_id` of a lock, of a claim, or both, separated by a comma. The request is fenced with each"),
        ("redfence-reserve" = Option<bool>, Header, description = "Makes conditional writes without a lease wait until this lease writes or ends"),
        ("redfence-turn" = Option<String>, Header, description = "A random name of 1 to 64 bytes for one update. The read waits until the updates ahead of it have written, or have had 250 ms"),
        ("redfence-priority-ms" = Option<u64>, Header, description = "With `Redfence-Turn`, after a conflict: the turn lasts this long, and also delays the updates of other servers"),
        ("redfence-wait-ms" = Option<u64>, Header, description = "How long the read waits for its turn; by default, and at most, 5,000"),
        ("if-match" = Option<String>, Header, description = "Read only if one of these versions is current"),
        ("if-none-match" = Option<String>, Header, description = "Versions that the client already has"),
    ), responses(
    (status = 200, description = "The entry", body = Record,
        headers(("etag" = String, description = "The version, in quotation marks"))),
    (status = 304, description = "`If-None-Match` names the current version"),
    (status = 412, description = "`conflict`: `If-Match` names another version", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 404, description = "`missing`: no value; send `version` in `If-Match` to create one", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 409, description = "`fenced`: the store has seen a newer fencing token. `contended`: it is not yet this read's turn", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 410, description = "`lost`: the lease has ended", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn read(
    State(server): StateExtractor,
    client: Client,
    Path(key): Path<String>,
    Query(options): Query<ReadOptions>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let entry = fetch(&server, &client, &key, &headers, options.embeddings).await?;
    if options.refresh_ttl {
        let reader = server.reader(&client, &key)?;
        reader.refresh(std::slice::from_ref(&entry)).await.map_err(|error| store_problem(&error))?;
    }
    conditions::respond(&headers, entry.version, Json(Record::from(entry)))
}

/// A value to write. Omitted fields are kept with `If-Match`, with `Redfence-Read-Version` or after a read under the
/// same claim, and cleared otherwise.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewEntry {
    value: Blob,
    /// Shorthand for `embeddings` with one element.
    #[schema(value_type = Option<Vec<f32>>)]
    embedding: Option<Vector>,
    /// An empty list removes them. All embeddings of a store have the same dimension.
    #[schema(value_type = Option<Vec<Vec<f32>>>)]
    embeddings: Option<Vec<Vector>>,
    /// Milliseconds until the value expires; `null` for never.
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<u64>, minimum = 1)]
    ttl_ms: Option<Option<u64>>,
    /// Keeps what this write erases in the key's history. It needs `If-Match`.
    #[serde(default)]
    history: bool,
}

/// An embedding in a request. Parsed as `f32`, a number beyond that range would be a syntax error; here it
/// becomes infinite, and the store rejects it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Vector(Vec<f64>);

impl Vector {
    pub(super) fn into_f32(self) -> Vec<f32> {
        self.0.into_iter().map(|number| number as f32).collect()
    }
}

/// Distinguishes `null` from an omitted field.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<u64>>, D::Error> {
    Option::deserialize(field).map(Some)
}

/// Writes a value, its embeddings and its expiry together.
#[utoipa::path(put, path = "/v1/entries/{key}", tag = "memory", operation_id = "write_entry",
    request_body = NewEntry,
    params(
        ("key" = String, Path, description = "Name of the value"),
        ("if-match" = Option<String>, Header, description = "The version that the value was computed from"),
        ("if-none-match" = Option<String>, Header, description = "`*` writes only if there is no value"),
        ("idempotency-key" = Option<String>, Header, description = "1 to 255 bytes; new for each write, and remembered for 10 minutes"),
        ("redfence-lease" = Option<String>, Header, description = "The `lease_id` of a lock, of a claim, or both, separated by a comma. The request is fenced with each"),
        ("redfence-read-version" = Option<u64>, Header, description = "Without `If-Match`: the version that the client has read. It overrides what is recorded for the lease, so send it after a read under that lease got no reply"),
        ("redfence-guard" = Option<String>, Header, description = "For a key that was not read: the `lease_id`s of up to 64 locks, separated by commas. The write replaces only a version that existed while they were held. Send it without `If-Match`, `If-None-Match`, `Redfence-Read-Version` and a lock in `Redfence-Lease`"),
        ("redfence-guard-version" = Option<u64>, Header, description = "Likewise, for locks that the client checks itself: the write replaces only this version. After a `conflict`, confirm the locks, and then send the returned `version`"),
        ("redfence-wait-ms" = Option<u64>, Header, description = "How long a conditional write waits for a reserved key; by default, and at most, 5,000"),
        ("redfence-turn" = Option<String>, Header, description = "The name of the turn in which the value was read. A conditional write ends it"),
        ("redfence-release" = Option<String>, Header, description = "`true` releases the lock in `Redfence-Lease` if the write is applied. Unless the response has this header, release it yourself. `offer`, for an `inheritable` lease, can pass it on instead; do not release it while the write may have been applied"),
    ), responses(
    (status = 200, description = "Written, by this request or an earlier one with the same idempotency key", body = Stored),
    (status = 409, description = "`fenced`: the store has seen a newer fencing token", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 410, description = "`lost`: the lease has ended", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 412, description = "`conflict`: the value has changed; `version` and `value` are the current ones", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 501, description = "`unsupported`: the store keeps no embeddings or expiry", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 503, description = "`unknown`: send it again with the same `Idempotency-Key`", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn write(
    State(server): StateExtractor,
    client: Client,
    Path(key): Path<String>,
    headers: HeaderMap,
    Json(entry): Json<NewEntry>,
) -> Result<Response, Problem> {
    if entry.ttl_ms == Some(Some(0)) {
        return Err(Problem::invalid("ttl_ms: use at least 1, or null for a value that never expires"));
    }
    if entry.embedding.is_some() && entry.embeddings.is_some() {
        return Err(Problem::invalid("give embedding or embeddings, not both"));
    }
    let embeddings = entry.embeddings.or(entry.embedding.map(|one| vec![one]));
    let embeddings: Option<Vec<_>> = embeddings.map(|all| all.into_iter().map(Vector::into_f32).collect());
    let value = Vec::try_from(entry.value)?;
    let kept = kept(&server, entry.history)?;
    let content = Content {
        value: Some(&value),
        embeddings: embeddings.as_deref(),
        ttl_ms: entry.ttl_ms,
        kept,
        identity: None,
    };
    write_value(&server, &client, &key, &headers, content).await
}
