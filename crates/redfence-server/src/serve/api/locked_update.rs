//! What the acquisition of a locked update does besides acquiring: it yields to a priority, can inherit, and reads the key.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, StatusCode};
use futures_util::future::BoxFuture;
use redfence::memory::{Fetch, Read};
use redfence_proto::memory::priority;
use redfence_proto::memory::update::queue::Limits;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::acquisition::acquire;
use super::durations::{checked_wait, millis};
use super::inheritance::{Obtained, inherit_or_acquire};
use super::memory::lease_lost;
use crate::serve::blob::Blob;
use crate::serve::buffers::MAX_GRANT_VALUE_BYTES;
use crate::serve::lease::ClientLease;
use crate::serve::min_hold;
use crate::serve::problem::Problem;
use crate::serve::release::{Undelivered, turn_of};
use crate::serve::state::{LEASE_HEADER, ServerState};
use crate::service::client::{Client, Right};
use crate::service::digest::hex_digest;
use crate::service::leases::LeaseOptions;
use crate::service::locks::{LockTarget, MAX_LABEL_BYTES};
use crate::service::reads::Recording;
use crate::service::reservations::Renewer;
use crate::service::update_queues::Written;

/// How long an acquisition waits for each answer of the store. The client counts that against its lease.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct LockedUpdate {
    /// The key that the lock is to update. While another update has its priority, the request fails at once as `contended`, with the `reason` `priority`
    after_priority: Option<String>,
    /// The `holder` of such a refusal. Only that update's priority then counts
    priority_holder: Option<String>,
    /// A key to read under the new lease, as with `Redfence-Reserve` and `Redfence-Renews`. Only for a plain lock. Send the write with `If-Match`
    pub(super) read: Option<String>,
    /// With `read` and a wait: accepts the lease and the value that the client's previous update of this key offers with its write
    #[serde(default)]
    inherit: bool,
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
    /// Obtains the lease of any request, which need not be that of an update.
    pub(super) async fn obtain(
        &self,
        server: &Arc<ServerState>,
        target: &LockTarget<'_>,
        options: LeaseOptions,
        wait_ms: u64,
        headers: &HeaderMap,
    ) -> Result<Obtained, Problem> {
        let wait = checked_wait(wait_ms)?;
        let acquire_within = |wait| {
            let acquiring = acquire(server, target, options.clone(), millis(wait), headers);
            Box::pin(self.unless_priority(server, target.client, acquiring))
        };
        match &self.read {
            Some(key)
                if self.inherit
                    && !wait.is_zero()
                    && may_inherit(server, target.client, key, &options, headers) =>
            {
                inherit_or_acquire(server, target, key, &options, wait, acquire_within).await
            }
            _ => Ok(Obtained { lease: acquire_within(wait).await?, value: None }),
        }
    }

    /// Runs `acquiring`, unless the update must wait for a priority. That is rare, so its lookup shares the round trip
    /// of the first attempt.
    async fn unless_priority(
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
        inherited: Option<Written>,
    ) -> Option<FirstRead> {
        let key = self.read.clone()?;
        if let Some(Written { version, value, .. }) = inherited {
            tokio::spawn(reserve_if_slow(Arc::clone(server), client.clone(), key, lease.clone(), version));
            return Some(FirstRead { version, value: Some(value.into()) });
        }
        let _permit = server.capacity.value_reads.try_acquire().ok()?;
        let reading = server.run_light(reserve(Arc::clone(server), client.clone(), key, lease.clone()));
        let read = tokio::time::timeout(STORE_TIMEOUT, reading).await.ok()???;
        if let Some(update) = lease.queued_update() {
            server.releases.updates.note_read(&update.queue_name, &turn_of(lease.owner()), read.version);
        }
        Some(read)
    }
}

/// An heir makes no request that would refuse its rights or its label, or that would sync its lease.
fn may_inherit(
    server: &ServerState,
    client: &Client,
    key: &str,
    options: &LeaseOptions,
    headers: &HeaderMap,
) -> bool {
    server.locks.capabilities().extend_by_owner
        && client.can(Right::Read, key)
        && client.can(Right::Write, key)
        && options.holder.len() <= MAX_LABEL_BYTES
        && !(server.deferring_node.is_some() && min_hold::needs_sync(headers, options.ttl))
}

/// The write of an heir's predecessor has ended the reservation. A quick function needs no new one.
async fn reserve_if_slow(
    server: Arc<ServerState>,
    client: Client,
    key: String,
    lease: ClientLease,
    version: u64,
) {
    server.clock.sleep(Limits::DEFAULT.quick).await;
    let ClientLease::Portable(portable) = &lease else { return };
    let Some(update) = portable.update.get() else { return };
    if portable.check().is_err()
        || server.releases.updates.is_writing(&update.queue_name, &turn_of(lease.owner()))
    {
        return;
    }
    let fence = portable.fence();
    let shared = Arc::clone(&server);
    let reserving = async move {
        let lost = loss_of(&shared, &client, &lease)?;
        // A failure can only cost a conflict.
        shared.writer(&client, &key).ok()?.reserve_inherited(&fence, version, lost).await.ok()
    };
    server.run_light(reserving).await;
}

/// Completes when the lease has ended.
fn loss_of(
    server: &Arc<ServerState>,
    client: &Client,
    lease: &ClientLease,
) -> Option<BoxFuture<'static, ()>> {
    let headers = HeaderMap::from_iter([(HeaderName::from_static(LEASE_HEADER), lease.id().parse().ok()?)]);
    Some(Box::pin(lease_lost(Arc::clone(server), client.clone(), headers)))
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
    let lost = loss_of(&server, &client, &lease)?;
    let options = Fetch::default().under(&fence);
    match writer.reserve(Renewer::Client, options, Recording::Never, lost).await.ok()? {
        Read::Value { value: entry, version } if entry.value.len() <= MAX_GRANT_VALUE_BYTES => {
            Some(FirstRead { version, value: Some(entry.value.into()) })
        }
        Read::Missing { version } => Some(FirstRead { version, value: None }),
        Read::Value { .. } | Read::Fenced { .. } => None,
    }
}
