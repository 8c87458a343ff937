//! Makes a shared server's node sync a grant that may be a minimum hold (`R34`).
//!
//! A hold is only a TTL, so neither the node nor the server can recognize one. A client states that it has none.

use std::fmt::Debug;
use std::io;
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use futures_util::future::BoxFuture;
use redfence_proto::node::durability::{Change, Persistence, Requester, SHORT_LEASE_MS, persistence};

use super::problem::Problem;

/// With the value 0, an acquisition states that its lease has no minimum hold.
const MIN_HOLD_HEADER: &str = "redfence-min-hold";

/// A node that grants this server's short leases without a sync.
pub trait DeferringNode: Debug + Send + Sync {
    /// Returns when every grant so far is on the disk. Their releases will be synced too.
    fn sync_grants(&self) -> BoxFuture<'_, io::Result<()>>;
}

/// Whether the grant of the request with these headers must be synced before its response.
pub(super) fn needs_sync(headers: &HeaderMap, requested_ttl: Duration) -> bool {
    // A maximum hold can shorten the TTL that the node sees.
    if requested_ttl >= Duration::from_millis(SHORT_LEASE_MS) {
        return true;
    }
    let denies_hold = headers.get(MIN_HOLD_HEADER).is_some_and(|hold| hold == "0");
    persistence(Change::Delivery { denies_hold }, Requester::Server) == Persistence::Synced
}

pub(super) async fn sync_grants(node: &dyn DeferringNode) -> Result<(), Problem> {
    node.sync_grants().await.map_err(|error| {
        let detail =
            format!("the grant could not be synced: {error}; check the server's disk, and try again");
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no_quorum", detail)
    })
}
