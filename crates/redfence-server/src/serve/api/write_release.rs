//! What a write with `Redfence-Release` does to its lock once it is applied: it releases the lease, or passes it on.

use std::sync::Arc;

use axum::http::HeaderMap;
use redfence::memory::Idempotency;
use redfence_proto::memory::update::offer::{Ending, WITHDRAWAL_DELAY};

use super::writes::IDEMPOTENCY_KEY;
use crate::serve::buffers::MAX_GRANT_VALUE_BYTES;
use crate::serve::headers::{RELEASE_HEADER, single_header};
use crate::serve::lease::ClientLease;
use crate::serve::portable::{PortableHandle, QueuedUpdate};
use crate::serve::problem::Problem;
use crate::serve::release::turn_of;
use crate::serve::state::{LeaseHeader, ServerState};
use crate::service::client::Client;
use crate::service::content::Condition;
use crate::service::keys::checked_client_key;

pub(super) enum WriteRelease<'a> {
    Release(&'a str),
    /// See [`Ending`].
    Offer {
        id: &'a str,
        granted_here: Option<Arc<PortableHandle>>,
    },
}

/// An applied write of one key.
pub(super) struct Applied<'a> {
    pub(super) key: &'a str,
    pub(super) version: u64,
    pub(super) value: Option<&'a [u8]>,
    pub(super) is_repetition: bool,
    /// An heir does not look for a priority itself.
    pub(super) has_found_no_priority: bool,
}

impl<'a> WriteRelease<'a> {
    /// Precedes the commit. `None` if the request does not ask for a release.
    pub(super) fn begin(
        server: &ServerState,
        client: &Client,
        headers: &'a HeaderMap,
        key: &str,
        condition: Condition,
    ) -> Result<Option<Self>, Problem> {
        let expected = match (single_header(headers, RELEASE_HEADER)?, condition) {
            (None | Some(b"false"), _) => return Ok(None),
            (Some(b"true"), _) => None,
            (Some(b"offer"), Condition::Version(expected)) => Some(expected),
            _ => return Err(Problem::invalid("Redfence-Release: use true, false or, with If-Match, offer")),
        };
        let id = LeaseHeader::parse(headers)?.lock.ok_or_else(|| {
            Problem::invalid("Redfence-Release: send it with a lock's lease in Redfence-Lease")
        })?;
        let Some(expected) = expected else { return Ok(Some(Self::Release(id))) };
        let granted_here = server.client_leases.granted_here(id, client);
        if let Some(lease) = &granted_here
            && let Some(update) = update_of(lease, key)
        {
            server.releases.updates.note_write(&update.queue_name, &turn_of(lease.owner()), expected);
        }
        Ok(Some(Self::Offer { id, granted_here }))
    }

    /// Whether an update waits that could inherit the lease.
    pub(super) fn has_heir(&self, server: &ServerState, key: &str) -> bool {
        let Self::Offer { granted_here: Some(lease), .. } = self else { return false };
        update_of(lease, key).is_some_and(|update| server.releases.updates.has_waiters(&update.queue_name))
    }

    /// Does not wait for the nodes. Returns false if the lock is still the client's to release.
    pub(super) async fn finish(self, server: &ServerState, client: &Client, applied: Applied<'_>) -> bool {
        let (id, granted_here) = match self {
            Self::Release(id) => return server.releases.begin(id, client).await,
            Self::Offer { id, granted_here } => (id, granted_here),
        };
        match (Ending::of(granted_here.is_some(), applied.is_repetition), granted_here) {
            (Ending::Leave, _) => {}
            (Ending::PassOn, Some(lease)) => pass_on(server, client, lease, &applied),
            (Ending::Release, Some(lease)) => server.releases.begin_for(ClientLease::Portable(lease)),
            (Ending::PassOn | Ending::Release, None) => return server.releases.begin(id, client).await,
        }
        true
    }
}

/// Begins to release the lease of a write that its client has given up, unless an heir may have it.
pub(super) fn withdraw_offer(
    server: &Arc<ServerState>,
    client: &Client,
    headers: &HeaderMap,
    key: &str,
) -> Result<(), Problem> {
    let Some(id) = LeaseHeader::parse(headers)?.lock else { return Ok(()) };
    if let Some(lease) = server.client_leases.granted_here(id, client) {
        server.releases.begin_for(ClientLease::Portable(lease));
    } else if let Some(operation_id) = single_header(headers, IDEMPOTENCY_KEY)? {
        // Only the key and the name of a write matter for whether it was applied.
        let write = Idempotency::new(operation_id, []);
        let key = checked_client_key(key).map_err(Problem::invalid)?.to_owned();
        tokio::spawn(release_unless_applied(Arc::clone(server), client.clone(), id.to_owned(), key, write));
    }
    Ok(())
}

async fn release_unless_applied(
    server: Arc<ServerState>,
    client: Client,
    id: String,
    key: String,
    write: Idempotency,
) {
    if server.stop.run_until_cancelled(server.clock.sleep(WITHDRAWAL_DELAY)).await.is_none() {
        return;
    }
    let store = Arc::clone(server.memory.store());
    let applied = server.run_light(async move { write.recall(&*store, &key).await }).await;
    // If the write was applied, its server ends the lease. If the store fails, the lease expires.
    if let Some(Ok(None)) = applied {
        server.releases.release(id, client).await;
    }
}

fn update_of<'a>(lease: &'a PortableHandle, key: &str) -> Option<&'a QueuedUpdate> {
    let update = lease.update.get()?;
    (update.key == key).then_some(update)
}

fn pass_on(server: &ServerState, client: &Client, lease: Arc<PortableHandle>, applied: &Applied<'_>) {
    let queues = &server.releases.updates;
    // An heir would overtake the updates without the lock, to which the read of a new holder gives way.
    if let Some(update) = update_of(&lease, applied.key)
        && applied.has_found_no_priority
        && !server.turns.queues.is_in_use(applied.key)
        && let Some(successor) = lease.pass_on(client)
    {
        let successor = server.releases.undelivered(vec![ClientLease::Portable(successor)]);
        let value = applied.value.filter(|value| value.len() <= MAX_GRANT_VALUE_BYTES);
        let turn = turn_of(lease.owner());
        queues.pass_on(&update.queue_name, &turn, &client.name, applied.version, value, Some(successor));
        return;
    }
    server.releases.begin_for(ClientLease::Portable(lease));
}
