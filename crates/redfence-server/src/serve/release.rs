//! Releases a lease by its ID.
//!
//! A server that has not granted the lease must first find its owner value on the nodes. If they do not answer, it repeats
//! that lookup in the background, as a release that has begun repeats itself. Such a release counts toward
//! `--max-leases`, because its ID cannot be verified yet.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use futures_util::future::join;
use redfence::sync::Mutex;
use redfence::{Owner, ReleaseOutcome};
use redfence_proto::wait::retry::Backoff;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::lease::{ClientLease, ClientLeases, Lookup};
use crate::service::client::Client;
use crate::service::lease_id::LeaseId;
use crate::service::update_queues::UpdateQueues;

const LOOKUP_BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(1) };

/// A client's name and a lease ID.
type Request = (Arc<str>, String);

/// The releases of HTTP clients.
pub(super) struct Releases {
    leases: ClientLeases,
    /// No heartbeat extends a lease by more, so its lookup is repeated for at most this long.
    max_ttl: Duration,
    /// Those whose lookup is being repeated.
    pending: Mutex<HashSet<Request>>,
    /// Those that their clients do not await, by lease ID.
    unawaited: Mutex<HashMap<String, Unawaited>>,
    /// The locked updates that can inherit a lease. A release ends the turn of its holder.
    pub(super) updates: UpdateQueues<Undelivered>,
}

/// The name of a locked update's turn.
pub(super) fn turn_of(owner: Owner) -> [u8; 16] {
    owner.to_bits().to_be_bytes()
}

struct Unawaited {
    lock_name: String,
    ended: CancellationToken,
}

/// Leases whose IDs no response has carried yet. Nobody else can release them, so dropping this does.
pub(super) struct Undelivered {
    releases: Arc<Releases>,
    leases: Vec<ClientLease>,
}

impl Undelivered {
    pub(super) fn first(&self) -> Option<&ClientLease> {
        self.leases.first()
    }

    /// Leaves them to the caller.
    pub(super) fn deliver(mut self) -> Vec<ClientLease> {
        std::mem::take(&mut self.leases)
    }
}

impl Drop for Undelivered {
    fn drop(&mut self) {
        for lease in self.leases.drain(..) {
            self.releases.begin_for(lease);
        }
    }
}

impl Releases {
    pub(super) fn new(leases: ClientLeases, max_ttl: Duration) -> Arc<Self> {
        let updates = UpdateQueues::new(Arc::clone(&leases.service.clock), true);
        Arc::new(Self { leases, max_ttl, pending: Mutex::default(), unawaited: Mutex::default(), updates })
    }

    pub(super) async fn release(self: &Arc<Self>, id: String, client: Client) -> ReleaseOutcome {
        if let Some(outcome) = self.try_release(&id, &client).await {
            return outcome;
        }
        // Any other ID is that of a lease which only its own server can release.
        if LeaseId::parse(&id).is_some() {
            self.repeat(id, client);
        }
        ReleaseOutcome::Unknown
    }

    /// Begins a release, and does not wait for the nodes. Returns false if the client must release the lease itself.
    pub(super) async fn begin(self: &Arc<Self>, id: &str, client: &Client) -> bool {
        let Ok(lease) = self.leases.find(id, client, Lookup::Unverified).await else { return false };
        self.begin_for(lease);
        true
    }

    /// Watches the leases of a request that still awaits something after their grant.
    pub(super) fn undelivered(self: &Arc<Self>, leases: Vec<ClientLease>) -> Undelivered {
        Undelivered { releases: Arc::clone(self), leases }
    }

    /// Begins the release of a lease that was found.
    pub(super) fn begin_for(self: &Arc<Self>, lease: ClientLease) {
        let id = lease.id().to_owned();
        let ended = CancellationToken::new();
        let unawaited = Unawaited { lock_name: lease.lock_name().to_owned(), ended: ended.clone() };
        self.unawaited().insert(id.clone(), unawaited);
        let releases = Arc::clone(self);
        let releasing = async move {
            let _ended = ended.drop_guard();
            releases.end(&lease).await;
            releases.unawaited().remove(&id);
        };
        tokio::spawn(releasing.in_current_span());
    }

    /// Waits for the releases that have [begun](Self::begin) by now, of the locks that `concerns` accepts. Their clients
    /// already take these locks for free.
    pub(super) async fn await_begun(&self, concerns: impl Fn(&str) -> bool) {
        let mut begun = Vec::new();
        for release in self.unawaited().values() {
            if concerns(&release.lock_name) {
                begun.push(release.ended.clone());
            }
        }
        for ended in begun {
            ended.cancelled().await;
        }
    }

    async fn end(&self, lease: &ClientLease) -> ReleaseOutcome {
        // The release is polled first, so the next update's attempt leaves right behind it.
        let (outcome, ()) = join(lease.release(), async { self.end_turn(lease) }).await;
        if !lease.is_passed_on() {
            self.leases.service.reservations.release(lease.fence()).await;
        }
        outcome
    }

    fn end_turn(&self, lease: &ClientLease) {
        if let Some(update) = lease.queued_update()
            && !lease.is_passed_on()
        {
            self.updates.end_turn(&update.queue_name, &turn_of(lease.owner()));
        }
    }

    /// `None` if the lookup has failed, and must be repeated.
    async fn try_release(&self, id: &str, client: &Client) -> Option<ReleaseOutcome> {
        match self.leases.find(id, client, Lookup::ForRelease).await {
            Ok(lease) => Some(self.end(&lease).await),
            Err(problem) => problem.is_lost().then_some(ReleaseOutcome::NotHeld),
        }
    }

    fn repeat(self: &Arc<Self>, id: String, client: Client) {
        let request = (Arc::clone(&client.name), id);
        if self.pending().contains(&request) {
            return;
        }
        let Some(permit) = self.leases.service.lease_permit() else {
            tracing::warn!("a release is not repeated, because the server has reached --max-leases");
            return;
        };
        self.pending().insert(request.clone());
        let releases = Arc::clone(self);
        tokio::spawn(async move {
            let repeating = releases.repeat_until_begun(&request.1, &client);
            releases.leases.service.stop.run_until_cancelled(repeating).await;
            releases.pending().remove(&request);
            drop(permit);
        });
    }

    async fn repeat_until_begun(&self, id: &str, client: &Client) {
        let clock = &self.leases.service.clock;
        let end = clock.now() + self.max_ttl;
        let mut failures = 0;
        while clock.now() < end {
            clock.sleep(LOOKUP_BACKOFF.delay(failures, 1.0)).await;
            if self.try_release(id, client).await.is_some() {
                return;
            }
            failures = failures.saturating_add(1);
        }
    }

    fn unawaited(&self) -> MutexGuard<'_, HashMap<String, Unawaited>> {
        self.unawaited.lock()
    }

    fn pending(&self) -> MutexGuard<'_, HashSet<Request>> {
        self.pending.lock()
    }
}
