//! Metrics and spans of HTTP requests. Both name the route, never the path, which holds lease ids.

use std::sync::Arc;

use axum::extract::{MatchedPath, Request};
use axum::response::Response;
use metrics::Unit;
use redfence::lock::clock::Clock;
use tracing::field::Empty;
use tracing::{Instrument, Span};

use super::buffers::BUFFERED_BYTES;
use super::connections::OPEN_CONNECTIONS;

/// The name of the histogram of request durations, for setting its buckets.
pub const REQUEST_DURATION: &str = "http_server_request_duration_seconds";

/// Makes a request's span a child of the caller's. It receives the `traceparent` and `tracestate` headers.
pub type JoinTrace = fn(&Span, &str, &str);

/// The state of the [`observe`] middleware.
#[derive(Clone)]
pub(super) struct Telemetry {
    pub(super) clock: Arc<dyn Clock>,
    pub(super) join_trace: Option<JoinTrace>,
}

const METHODS: [&str; 7] = ["GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH"];

pub(super) fn describe() {
    metrics::describe_histogram!(
        REQUEST_DURATION,
        Unit::Seconds,
        "Time until the response headers, including waits."
    );
    metrics::describe_gauge!(OPEN_CONNECTIONS, "Open client connections.");
    metrics::describe_gauge!(BUFFERED_BYTES, Unit::Bytes, "Large request and response bodies in memory.");
    metrics::gauge!(BUFFERED_BYTES).increment(0);
}

pub(super) async fn observe<F: Future<Output = Response>>(
    telemetry: &Telemetry,
    request: Request,
    respond: impl FnOnce(Request) -> F,
) -> Response {
    let started = telemetry.clock.now();
    let method = METHODS.into_iter().find(|known| *known == request.method().as_str()).unwrap_or("_OTHER");
    let route = request.extensions().get::<MatchedPath>().map_or("unmatched", MatchedPath::as_str).to_owned();
    let span = match route.as_str() {
        "/healthz" | "/readyz" | "/metrics" => Span::none(),
        route => tracing::debug_span!(
            "http.request",
            otel.name = format!("{method} {route}"),
            otel.kind = "server",
            http.request.method = method,
            http.route = route,
            http.response.status_code = Empty,
            otel.status_code = Empty,
        ),
    };
    let [parent, state] =
        ["traceparent", "tracestate"].map(|name| request.headers().get(name)?.to_str().ok());
    if let (Some(join), Some(parent), false) = (telemetry.join_trace, parent, span.is_disabled()) {
        join(&span, parent, state.unwrap_or_default());
    }
    let response = respond(request).instrument(span.clone()).await;
    let status = response.status();
    span.record("http.response.status_code", i64::from(status.as_u16()));
    if status.is_server_error() {
        span.record("otel.status_code", "ERROR");
    }
    metrics::histogram!(REQUEST_DURATION, "method" => method, "route" => route, "status" => status.as_str().to_owned())
        .record(telemetry.clock.now().since(started));
    response
}
