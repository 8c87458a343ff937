//! Streams the extensions and the end of a lease as server-sent events.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::Stream;
use futures_util::stream::unfold;
use redfence::LostReason;

use super::durations::millis;
use crate::serve::claim::ClaimId;
use crate::serve::lease::ClientLease;
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::{ServerState, StateExtractor};
use crate::service::client::Client;

/// The interval between `ping` events on an idle stream.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// Streams changes to a lease as server-sent events.
///
/// The events are `extended` (with the new `validity_ms`), `lost` (with a `reason` and the state of the
/// `nodes`), `released`, and `ping` while the stream is idle. The stream closes when the lease ends or the
/// server stops; in the latter case, the client must rely on its own deadline. An open stream does not
/// extend the lease.
///
/// Changes made through another server appear within about a second. On etcd and PostgreSQL, a release
/// through another server appears as `lost`.
#[utoipa::path(get, path = "/v1/leases/{lease_id}/events", tag = "leases", operation_id = "lease_events",
    params(("lease_id" = String, Path, description = "From `POST /v1/leases`")), responses(
    (status = 200, description = "Events", body = String, content_type = "text/event-stream"),
    (status = 410, description = "`lost`", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 429, description = "`too_many_leases`: too many clients are waiting", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 503, description = "`no_quorum`", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn stream(
    State(server): StateExtractor,
    client: Client,
    Path(id): Path<String>,
) -> Result<Sse<impl Stream<Item = Result<Event, !>>>, Problem> {
    if ClaimId::parse(&id).is_some() {
        return Err(Problem::invalid("a claim has no event stream; its heartbeats report its loss"));
    }
    let lease = server.lease(&id, &client).await?;
    let watch = LeaseWatch { sent_revision: lease.revision(), server, lease };
    let events = unfold(Some(watch), |watch| async { watch?.next().await });
    let ping = Event::default().event("ping").data("{}");
    Ok(Sse::new(events).keep_alive(KeepAlive::new().interval(PING_INTERVAL).event(ping)))
}

/// The state of one event stream.
struct LeaseWatch {
    server: Arc<ServerState>,
    lease: ClientLease,
    sent_revision: u64,
}

impl LeaseWatch {
    async fn next(mut self) -> Option<(Result<Event, !>, Option<Self>)> {
        let changed = tokio::select! {
            biased;
            () = self.server.stop.cancelled() => return None,
            changed = self.lease.changed(self.sent_revision) => changed,
        };
        let Err(reason) = changed else {
            self.sent_revision = self.lease.revision();
            let data = serde_json::json!({ "validity_ms": millis(self.lease.validity()) });
            return Some((Ok(event("extended", &data)), Some(self)));
        };
        if reason == LostReason::Released {
            return Some((Ok(event("released", &serde_json::json!({}))), None));
        }
        let nodes = self.server.locks.inspect(self.lease.lock_name()).await;
        let nodes = nodes.into_iter().flatten().map(|node| {
            let held = node.answer.as_ref().map(|inspection| inspection.holder.is_some()).ok();
            serde_json::json!({ "node": node.address, "held": held })
        });
        let reason = reason.to_string().replace(' ', "_");
        let data = serde_json::json!({ "reason": reason, "nodes": nodes.collect::<Vec<_>>() });
        Some((Ok(event("lost", &data)), None))
    }
}

fn event(name: &str, data: &serde_json::Value) -> Event {
    Event::default().event(name).data(data.to_string())
}
