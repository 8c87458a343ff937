//! What the acquisition of a locked update does besides acquiring: it yields to a priority, and reads the key.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, StatusCode};
use redfence::memory::{Fetch, Read};
use redfence_proto::memory::priority;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::memory::lease_lost;
use crate::serve::blob::Blob;
use crate::serve::lease::ClientLease;
use crate::serve::problem::Problem;
use crate::serve::release::Undelivered;
use crate::serve::state::{LEASE_HEADER, ServerState};
use crate::service::client::{Client, Right};
use crate::service::digest::hex_digest;
use crate::service::reads::Recording;
use crate::service::reservations::Renewer;

/// How long an acquisition waits for each answer of the store. The client counts that against its lease.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// A larger value would take long to encode beside the heartbeats, so it needs a read of its own.
const MAX_READ_BYTES: usize = 256 << 10;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct LockedUpdate {
    /// The key that the lock is to update. While another update has its priority, the request fails at once as `contended`, with the `reason` `priority`
    after_priority: Option<String>,
    /// The `holder` of such a refusal. Only that update's priority then counts
    priority_holder: Option<String>,
    /// A key to read under the new lease, as with `Redfence-Reserve` and `Redfence-Renews`. Only for a plain lock. Send the write with `If-Match`
    pub(super) read: Option<String>,
}

/// A value that was read under a new lease.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct FirstRead {
    /// For `If-Match`.
    version: u64,
    /// `null` if the key has no value.
    value: Option<Blob>,
}

impl LockedUpdate {
    /// Runs `acquiring`, unless the update must wait for a priority. That is rare, so its lookup shares the round trip
    /// of the first attempt.
    pub(super) async fn acquire(
        &self,
        server: &Arc<ServerState>,
        client: &Client,
        acquiring: impl Future<Output = Result<Vec<ClientLease>, Problem>>,
    ) -> Result<Undelivered, Problem> {
        let acquiring = async { Ok(server.releases.undelivered(acquiring.await?)) };
        let Some(key) = &self.after_priority else { return acquiring.await };
        let mut acquiring = Box::pin(acquiring);
        let mut lookup = Box::pin(self.check_priority(server, client, key));
        let acquired = tokio::select! {
            biased;
            acquired = &mut acquiring => acquired,
            // A refusal drops the attempt, which then releases whatever it wins.
            checked = &mut lookup => {
                checked?;
                return acquiring.await;
            }
        };
        lookup.await?;
        acquired
    }

    async fn check_priority(
        &self,
        server: &Arc<ServerState>,
        client: &Client,
        key: &str,
    ) -> Result<(), Problem> {
        if !client.can(Right::Write, key) {
            return Ok(());
        }
        let shared = Arc::clone(server);
        let key = key.to_owned();
        let lookup = server.run_light(async move { shared.turns.priority_holder(&key).await });
        let Ok(Some(Some(name))) = tokio::time::timeout(STORE_TIMEOUT, lookup).await else { return Ok(()) };
        let current = hex_digest(&String::from_utf8_lossy(&name));
        let found = self.priority_holder.as_ref().unwrap_or(&current);
        // The client ends its wait by omitting the query.
        if !priority::delays_lock(found, Some(&current), Duration::MAX) {
            return Ok(());
        }
        let detail = "an update of this key has priority: ask again later, or without after_priority";
        Err(Problem::new(StatusCode::CONFLICT, "contended", detail).with(|document| {
            document.reason = Some("priority".to_owned());
            document.holder = Some(current);
        }))
    }

    /// After `None`, the client reads the key itself, and so learns of any error.
    pub(super) async fn read(
        &self,
        server: &Arc<ServerState>,
        client: &Client,
        lease: &ClientLease,
    ) -> Option<FirstRead> {
        let key = self.read.clone()?;
        let _permit = server.capacity.value_reads.try_acquire().ok()?;
        let reading = server.run_light(reserve(Arc::clone(server), client.clone(), key, lease.clone()));
        tokio::time::timeout(STORE_TIMEOUT, reading).await.ok()??
    }
}

async fn reserve(
    server: Arc<ServerState>,
    client: Client,
    key: String,
    lease: ClientLease,
) -> Option<FirstRead> {
    let fence = lease.fence()?;
    let writer = server.writer(&client, &key).ok()?;
    if !writer.may_read() {
        return None;
    }
    let headers = HeaderMap::from_iter([(HeaderName::from_static(LEASE_HEADER), lease.id().parse().ok()?)]);
    let lost = Box::pin(lease_lost(Arc::clone(&server), client.clone(), headers));
    let options = Fetch::default().under(&fence);
    match writer.reserve(Renewer::Client, options, Recording::Never, lost).await.ok()? {
        Read::Value { value: entry, version } if entry.value.len() <= MAX_READ_BYTES => {
            Some(FirstRead { version, value: Some(entry.value.into()) })
        }
        Read::Missing { version } => Some(FirstRead { version, value: None }),
        Read::Value { .. } | Read::Fenced { .. } => None,
    }
}
