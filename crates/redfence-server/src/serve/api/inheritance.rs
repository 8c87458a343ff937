//! How a locked update waits for the lease of the previous one at this server.
//!
//! While its queue makes progress, an update waits only there. Otherwise it also acquires the lock as any other waiter
//! does, and takes whichever comes first.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence_proto::memory::update::queue::Limits;

use crate::serve::lease::ClientLease;
use crate::serve::portable::{PortableHandle, QueuedUpdate};
use crate::serve::problem::Problem;
use crate::serve::release::{Undelivered, turn_of};
use crate::serve::state::ServerState;
use crate::service::leases::LeaseOptions;
use crate::service::locks::LockTarget;
use crate::service::update_queues::{Entry, Position, Written};

/// How much of a wait remains for an acquisition, whose attempt needs time to be answered.
const ATTEMPT_TIME: Duration = Duration::from_secs(1);

/// After how long the nodes learn an heir's label. A quick heir is gone before anybody could look.
const LABEL_DELAY: Duration = Duration::from_millis(100);

/// The lease of a locked update, with the value that it has inherited.
pub(super) struct Obtained {
    pub(super) lease: Undelivered,
    pub(super) value: Option<Written>,
}

/// Obtains the lock for an update of `key`. `acquire` receives what is left of `wait`.
pub(super) async fn inherit_or_acquire<F: Future<Output = Result<Undelivered, Problem>>>(
    server: &ServerState,
    target: &LockTarget<'_>,
    key: &str,
    options: &LeaseOptions,
    wait: Duration,
    acquire: impl FnOnce(Duration) -> F,
) -> Result<Obtained, Problem> {
    let client = &target.client.name;
    let queue_name = format!("{:?}", (client, target.name, key, options.ttl, options.max_hold));
    let mut entry = server.releases.updates.join(&queue_name, Some(Arc::clone(client)));
    let waiting = wait_in_queue(server, &entry, wait);
    let waited =
        server.waiters.list_during(|| vec![target.name.to_owned()], &options.holder, false, waiting).await;
    let obtained = tokio::select! {
        biased;
        inherited = inherit(&mut entry) => {
            if let Some(ClientLease::Portable(lease)) = inherited.lease.first() {
                lease.relabel(&options.holder);
                tokio::spawn(store_label_if_slow(Arc::clone(&server.clock), Arc::clone(lease)));
            }
            inherited
        }
        acquired = async { acquire(wait.saturating_sub(waited)).await } => {
            let lease = acquired?;
            // The previous update has ended at another server, or has lost its lease.
            entry.end_current_turn();
            if entry.position() != Position::First {
                return Ok(Obtained { lease, value: None });
            }
            entry.begin();
            Obtained { lease, value: None }
        }
    };
    if let Some(ClientLease::Portable(lease)) = obtained.lease.first() {
        lease
            .update
            .get_or_init(|| Arc::new(QueuedUpdate { key: key.to_owned(), queue_name: queue_name.clone() }));
        let version = obtained.value.as_ref().map(|written| written.version);
        entry.take_turn(&turn_of(lease.owner()), Limits::DEFAULT.lease_age, version);
    }
    Ok(obtained)
}

/// Returns how long it has waited.
async fn wait_in_queue(server: &ServerState, entry: &Entry<'_, Undelivered>, wait: Duration) -> Duration {
    let started = server.clock.now();
    if let Ok(_permit) = server.capacity.waiter_permit() {
        tokio::select! {
            biased;
            () = entry.wait_unless_stalled() => {}
            () = server.clock.sleep(wait.saturating_sub(ATTEMPT_TIME)) => {}
        }
    }
    entry.move_on();
    server.clock.now().since(started)
}

async fn store_label_if_slow(clock: Arc<dyn Clock>, lease: Arc<PortableHandle>) {
    clock.sleep(LABEL_DELAY).await;
    if lease.check().is_ok() {
        // If this fails, the holder's first heartbeat stores the label.
        let _ = Box::pin(lease.extend(lease.id.payload.ttl)).await;
    }
}

/// Never completes unless the previous update passes its lease on.
async fn inherit(entry: &mut Entry<'_, Undelivered>) -> Obtained {
    while entry.position() != Position::First {
        entry.moved().await;
    }
    let inheritance = entry.begin();
    match inheritance.lease {
        Some(lease) => Obtained { lease, value: inheritance.value },
        None => std::future::pending().await,
    }
}
