//! Error responses, as `application/problem+json` (RFC 9457).

use std::fmt::Display;

use axum::body::to_bytes;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use redfence::lock::report::Report;
use redfence::text::abridged;
use redfence::{ExtendError, LostReason};
use serde::Serialize;
use utoipa::ToSchema;

use super::blob::Blob;
use crate::service::client::Forbidden;

/// Precedes the code in a problem's `type`.
const TYPE_PREFIX: &str = "urn:redfence:problem:";

pub(super) const MEDIA_TYPE: &str = "application/problem+json";

const OTHER_SERVER: &str = "other_server";

pub(super) const CODES: &[&str] = &[
    "contended",
    "permits_mismatch",
    "lost",
    "fenced",
    "conflict",
    "idempotency_key_reused",
    "unsupported",
    "embeddings",
    "missing",
    "unknown",
    "unavailable",
    "no_quorum",
    "too_many_leases",
    "too_many_sessions",
    "overloaded",
    "stopping",
    "unauthorized",
    "forbidden",
    "invalid",
    "no_such_call",
    "too_large",
    "too_slow",
    "exceeded",
    "settled",
    "above_reservation",
    "not_open",
    "stale",
    "store",
    "internal",
];

/// An error response and its HTTP status.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Problem {
    status: StatusCode,
    document: Box<ProblemDocument>,
}

/// An error response (RFC 9457). `code` determines which optional fields are present.
#[derive(Clone, PartialEq, Debug, Default, Serialize, ToSchema)]
#[schema(as = Problem)]
pub(crate) struct ProblemDocument {
    /// A stable URI that identifies the problem type.
    #[serde(rename = "type")]
    kind: String,
    /// A stable, machine-readable error code. Later releases may add codes.
    pub(super) code: &'static str,
    /// The HTTP status.
    status: u16,
    /// A human-readable explanation.
    detail: String,
    /// `contended`: milliseconds until the lock expires, unless it is extended. `no_quorum`: the remaining
    /// validity of the lease, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ms_left: Option<u64>,
    /// `contended`: the holder's label, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) holder: Option<String>,
    /// `contended`: the MCP agent that holds the lock, if it gave its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) agent: Option<String>,
    /// `conflict` or `fenced` on a task's results: the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<String>,
    /// `fenced`: the largest fencing token that the store has seen for this key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) seen: Option<u64>,
    /// `lost`: why the lock or the claim is lost. `fenced`: `changed`, `read_lease` or `tokens_behind` if the
    /// lease is still held. `unavailable`: `other_server` if only another server knows the lease.
    /// `conflict`: `reserved` if a lock holder is updating the value.
    /// `no_quorum`: `unusable` if waiting will not help, as with a wrong password for the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<String>,
    /// If the problem concerns a lease in `Redfence-Guard`: its index there, from 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) guard: Option<usize>,
    /// `conflict`, `missing`: the current version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<u64>,
    /// `conflict` on a write: the current value. Omitted if there is none, or if the client lacks the
    /// `read` right.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) value: Option<Blob>,
    /// `unknown`: send the same request again with this `Idempotency-Key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) idempotency_key: Option<String>,
    /// `exceeded`: the amount that can still be reserved. Omitted if the client lacks the `read` right.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) available: Option<u64>,
    /// The response of each lock node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) nodes: Vec<NodeSaid>,
}

/// The response of one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, ToSchema)]
pub(crate) struct NodeSaid {
    /// The node's address, without credentials.
    node: String,
    /// The response in human-readable form.
    said: String,
}

impl NodeSaid {
    pub(super) fn all(report: &Report) -> Vec<Self> {
        let replies = report.iter().map(|node| (node.address.clone(), node.answer.to_string()));
        replies.map(|(node, said)| Self { node, said }).collect()
    }
}

impl Problem {
    pub(super) fn new(status: StatusCode, code: &'static str, detail: impl Display) -> Self {
        debug_assert!(CODES.contains(&code), "the OpenAPI document lacks the code {code}");
        let document = ProblemDocument {
            kind: format!("{TYPE_PREFIX}{code}"),
            code,
            status: status.as_u16(),
            detail: abridged(&detail.to_string()),
            ..ProblemDocument::default()
        };
        Self { status, document: Box::new(document) }
    }

    /// Sets optional fields of the document.
    pub(super) fn with(mut self, add: impl FnOnce(&mut ProblemDocument)) -> Self {
        add(&mut self.document);
        self
    }

    /// The request has an invalid argument.
    pub(super) fn invalid(detail: impl Display) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid", detail)
    }

    pub(super) fn forbidden(detail: impl Display) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", detail)
    }

    /// The lease that a client relies on has ended.
    pub(super) fn lost(reason: impl Display) -> Self {
        let detail = "this lease has ended: stop the work that it protects";
        let reason = reason.to_string().replace(' ', "_");
        Self::new(StatusCode::GONE, "lost", detail).with(|document| document.reason = Some(reason))
    }

    pub(super) fn is_lost(&self) -> bool {
        self.status == StatusCode::GONE
    }

    /// Only another server knows the lease, which may still be held. The code is `unavailable`, because
    /// clients of all releases retry it.
    pub(super) fn other_server() -> Self {
        let detail = "only the server that granted this lease knows it; its deadline is unchanged. Send the request \
                      to that server. If that server has stopped or restarted, the lease ends at its deadline";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail)
            .with(|document| document.reason = Some(OTHER_SERVER.to_owned()))
    }

    pub(super) fn is_other_server(&self) -> bool {
        self.document.reason.as_deref() == Some(OTHER_SERVER)
    }

    pub(super) fn too_large(detail: impl Display) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", detail)
    }

    /// The server is at `limit`, and the request changed nothing.
    pub(super) fn overloaded(limit: &str) -> Self {
        let detail = format!("the server has reached its limit of {limit}; try again later");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", detail)
    }

    pub(super) fn aborted() -> Self {
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal",
            "the request was aborted; it may have been applied",
        )
    }

    pub(super) fn stopping() -> Self {
        let detail = "the server is shutting down; leases stay until their TTL ends";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "stopping", detail)
    }
}

impl From<Forbidden> for Problem {
    fn from(error: Forbidden) -> Self {
        Self::forbidden(error)
    }
}

impl From<base64::DecodeError> for Problem {
    fn from(error: base64::DecodeError) -> Self {
        Self::invalid(format_args!("not in base64: {error}"))
    }
}

impl From<ExtendError> for Problem {
    fn from(error: ExtendError) -> Self {
        match &error {
            ExtendError::Lost(LostReason::Released) => Self::lost("not held"),
            ExtendError::Lost(reason) => Self::lost(reason),
            ExtendError::Config(_) => Self::invalid(error),
            ExtendError::NoQuorum { report, .. } => {
                let detail =
                    format!("too few nodes confirmed the lease; its deadline is unchanged [{report}]");
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "no_quorum", detail)
                    .with(|document| document.nodes = NodeSaid::all(report))
            }
            _ => Self::stopping(),
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = serde_json::to_vec(&*self.document).unwrap_or_default();
        let mut response = (self.status, [(header::CONTENT_TYPE, MEDIA_TYPE)], body).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if self.status == StatusCode::TOO_MANY_REQUESTS || self.document.code == "overloaded" {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

/// Turns the plain text with which the web framework rejects a request into a problem.
pub(super) async fn rejection_as_problem(response: Response) -> Response {
    let status = response.status();
    let kind = response.headers().get(header::CONTENT_TYPE);
    let is_text = kind.is_none_or(|kind| kind.as_bytes().starts_with(b"text/plain"));
    if !is_text || !(status.is_client_error() || status.is_server_error()) {
        return response;
    }
    // The text is already in memory. It can quote the request, so it can be as long.
    let text = to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    match status {
        StatusCode::NOT_FOUND => Problem::new(
            status,
            "no_such_call",
            "no such call; GET /openapi.json lists them. In a path, write / within a name as %2F",
        ),
        StatusCode::METHOD_NOT_ALLOWED => {
            Problem::new(status, "no_such_call", "this path does not support the method")
        }
        _ => Problem::new(status, "invalid", text),
    }
    .into_response()
}
