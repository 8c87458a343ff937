//! Leases that any server can continue.
//!
//! The nodes decide whether such a lease is held. The server that granted it also keeps it in its
//! [`Registry`], to count it against `--max-leases` and to save a round trip per heartbeat. Other servers
//! keep nothing.
//!
//! No server releases a lock at the end of its maximum hold, since one with a slower wall clock may have
//! promised more. Extensions are shortened instead, so that the lock expires then.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use redfence::lock::PortableLease;
use redfence::memory::Fence;
use redfence::sync::Mutex;
use redfence::{ExtendError, LostReason, Owner, ReleaseOutcome, Timestamp};
use redfence_proto::memory::lease_check;
use tokio::sync::{OwnedSemaphorePermit, watch};

use crate::service::Service;
use crate::service::client::Client;
use crate::service::lease_id::{LeaseId, LeasePayload, Signature, is_secret};
use crate::service::leases::{LeaseOptions, ROUND_TRIP_MARGIN, capped_ttl};

/// How many ended leases are remembered, to tell their clients the reason.
const MAX_ENDED_LEASES: usize = 1024;

/// The first and the maximum interval at which the granting server checks a lease that gets no heartbeats
/// through it.
const FIRST_CHECK_INTERVAL: Duration = Duration::from_secs(3);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// How many leases a server at `--max-leases` checks in one sweep, and the pause after a sweep that freed
/// none.
const SWEEP_SIZE: usize = 32;
const SWEEP_PAUSE: Duration = Duration::from_millis(100);

/// The bounds on the polling interval of an event stream, which gets shorter near the deadline.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The portable leases that this server has granted.
pub(super) struct Registry {
    service: Arc<Service>,
    entries: Mutex<RegistryEntries>,
    /// Locked during a sweep.
    next_sweep: tokio::sync::Mutex<Timestamp>,
}

#[derive(Default)]
struct RegistryEntries {
    held: HashMap<Signature, (Arc<PortableHandle>, OwnedSemaphorePermit)>,
    ended: VecDeque<(Signature, LostReason)>,
}

/// One lease, whose id has been verified.
pub(crate) struct PortableHandle {
    registry: Arc<Registry>,
    pub(super) id: LeaseId,
    /// Shared with the handles of its heirs.
    lease: Arc<PortableLease>,
    /// Set if its holder is a locked update that has a turn.
    pub(super) update: OnceLock<Arc<QueuedUpdate>>,
    status: watch::Sender<LeaseStatus>,
    created: Timestamp,
    /// When the nodes were last asked about it, in microseconds; 0 if never.
    last_checked: AtomicU64,
}

/// What the locked updates that can pass a lease to each other have in common.
pub(super) struct QueuedUpdate {
    pub(super) key: String,
    pub(super) queue_name: String,
}

#[derive(Clone, Copy, Default)]
struct LeaseStatus {
    extensions: u64,
    end: Option<LostReason>,
    /// The lease goes on under another ID, so this one must not release it.
    is_passed_on: bool,
}

/// How a lease was found.
pub(super) enum FoundLease {
    /// In the registry. Another server may have released it.
    Registered(Arc<PortableHandle>),
    /// On the nodes, just now.
    Resumed(Arc<PortableHandle>),
}

impl Registry {
    pub(super) fn new(service: Arc<Service>) -> Arc<Self> {
        let next_sweep = service.clock.now().into();
        Arc::new(Self { service, entries: Mutex::default(), next_sweep })
    }

    /// At `--max-leases`, looks for leases that have ended on another server.
    pub(super) async fn sweep_if_full(&self) {
        let service = &self.service;
        if !service.is_full() {
            return;
        }
        let mut next_sweep = self.next_sweep.lock().await;
        if !service.is_full() || service.clock.now() < *next_sweep {
            return;
        }
        let leases = self.least_recently_checked();
        let checks = join_all(leases.iter().map(|lease| lease.verify())).await;
        if !checks.iter().any(|check| matches!(check, Err(ExtendError::Lost(_)))) {
            *next_sweep = service.clock.now() + SWEEP_PAUSE;
        }
    }

    fn least_recently_checked(&self) -> Vec<Arc<PortableHandle>> {
        let entries = self.entries();
        let leases = entries.held.values().map(|(lease, _)| lease);
        let mut leases: Vec<_> = leases
            .map(|lease| ((lease.last_checked.load(Ordering::Relaxed), lease.created), lease))
            .collect();
        if leases.len() > SWEEP_SIZE {
            leases.select_nth_unstable_by_key(SWEEP_SIZE, |(rank, _)| *rank);
        }
        leases.into_iter().take(SWEEP_SIZE).map(|(_, lease)| Arc::clone(lease)).collect()
    }

    /// Registers a new lease. `None` if it has no token.
    pub(super) fn grant(
        self: &Arc<Self>,
        (lease, permit): (PortableLease, OwnedSemaphorePermit),
        client: &Client,
        options: &LeaseOptions,
    ) -> Option<Arc<PortableHandle>> {
        let ttl = capped_ttl(options.ttl, options.max_hold);
        let left = options.max_hold.saturating_sub(lease.age());
        let hold = if ttl < options.ttl { left.min(lease.remaining()) } else { left };
        let hold_until = self.service.wall_clock().saturating_add(hold);
        let payload =
            LeasePayload { lock_name: lease.resource().to_owned(), token: lease.token()?, ttl, hold_until };
        Some(self.register(payload.sign(lease.owner(), &client.name), Arc::new(lease), permit))
    }

    fn register(
        self: &Arc<Self>,
        id: LeaseId,
        lease: Arc<PortableLease>,
        permit: OwnedSemaphorePermit,
    ) -> Arc<PortableHandle> {
        let portable = self.new_handle(id, lease);
        self.entries().held.insert(portable.id.signature, (Arc::clone(&portable), permit));
        tokio::spawn(Arc::clone(&portable).monitor());
        portable
    }

    /// The lease with this ID, if this server has granted it to the client, and has not seen it end.
    pub(super) fn granted(&self, id: &LeaseId, client: &Client) -> Option<Arc<PortableHandle>> {
        let portable = Arc::clone(&self.entries().held.get(&id.signature)?.0);
        id.is_signed_by(portable.lease.owner(), &client.name).then_some(portable)
    }

    /// Verifies an id. One that is forged, or unknown for any other reason, reads as released.
    ///
    /// With `is_release`, a lease that too few nodes confirm is released on those that have it. Its keys could otherwise
    /// block the lock for as long as a node stays down, or for the drift allowance after the lease has expired.
    pub(super) async fn find(
        self: &Arc<Self>,
        id: LeaseId,
        client: &Client,
        is_release: bool,
    ) -> Result<FoundLease, ExtendError> {
        if let Some(portable) = self.granted(&id, client) {
            return Ok(FoundLease::Registered(portable));
        }
        let ended = self
            .entries()
            .ended
            .iter()
            .find(|(signature, _)| *signature == id.signature)
            .map(|(_, reason)| *reason);
        // If this server has released the lease, do not ask the nodes: the release may not have reached them
        // yet.
        if ended == Some(LostReason::Released) {
            return Err(ExtendError::Lost(LostReason::Released));
        }
        let LeasePayload { lock_name, token, ttl, hold_until } = &id.payload;
        let signer = OnceLock::new();
        let is_ours = |owner| {
            let is_signer = is_secret(owner) && id.is_signed_by(owner, &client.name);
            if is_signer {
                signer.get_or_init(|| owner);
            }
            is_signer
        };
        let resumed = self.service.locks.resume(lock_name, *ttl, Some(*token), is_ours).await;
        if is_release
            && resumed.is_err()
            && let Some(owner) = signer.get()
        {
            // The caller repeats the lookup, whatever this reports. Boxed to keep every other lookup small.
            let _ = Box::pin(self.service.locks.release_owner(lock_name, *owner)).await;
        }
        let overdue = (*hold_until <= self.service.wall_clock()).then_some(LostReason::MaxHold);
        match resumed {
            Ok(lease) => Ok(FoundLease::Resumed(self.new_handle(id, Arc::new(lease)))),
            Err(error @ ExtendError::NoQuorum { .. }) if overdue.is_none() => Err(error),
            Err(_) => Err(ExtendError::Lost(ended.or(overdue).unwrap_or(LostReason::Released))),
        }
    }

    fn new_handle(self: &Arc<Self>, id: LeaseId, lease: Arc<PortableLease>) -> Arc<PortableHandle> {
        Arc::new(PortableHandle {
            registry: Arc::clone(self),
            id,
            lease,
            update: OnceLock::new(),
            status: watch::Sender::default(),
            created: self.service.clock.now(),
            last_checked: AtomicU64::new(0),
        })
    }

    fn entries(&self) -> MutexGuard<'_, RegistryEntries> {
        self.entries.lock()
    }
}

impl PortableHandle {
    pub(super) fn owner(&self) -> Owner {
        self.lease.owner()
    }

    pub(super) fn fence(&self) -> Fence {
        Fence::new(self.registry.service.locks.backend_id(), self.id.payload.token)
            .for_lock(&self.id.payload.lock_name)
    }

    /// How long the client may rely on the lease, as far as this server knows.
    pub(super) fn validity(&self) -> Duration {
        self.lease.remaining().min(self.hold_left())
    }

    /// Fails if the lease is known to have ended. Asks no node.
    pub(super) fn check(&self) -> Result<(), ExtendError> {
        let end = self.status.borrow().end;
        match end {
            Some(reason) => Err(ExtendError::Lost(reason)),
            None if self.hold_left().is_zero() => Err(self.mark_lost(LostReason::MaxHold)),
            None => Ok(()),
        }
    }

    /// Asks the nodes whether the lease is held. If they cannot say, its known validity decides.
    pub(super) async fn verify(&self) -> Result<(), ExtendError> {
        self.check()?;
        self.record_check();
        let known = self.lease.valid_until();
        // Boxed to keep the task of every lease small.
        match Box::pin(self.lease.verify()).await {
            Ok(()) if self.lease.valid_until() > known + ROUND_TRIP_MARGIN => {
                self.status.send_modify(|status| status.extensions += 1)
            }
            Ok(()) => {}
            Err(ExtendError::NoQuorum { remaining, .. }) if !remaining.is_zero() => {}
            // End the lease without recording a loss, because another server may have released it. Only Redis
            // nodes can tell a release from a loss.
            Err(ExtendError::Lost(reason @ LostReason::QuorumGone))
                if self.registry.service.locks.backend_name() != "redlock" =>
            {
                self.end(reason);
            }
            Err(ExtendError::Lost(reason)) => return Err(self.mark_lost(reason)),
            Err(error) => return Err(error),
        }
        self.check()
    }

    /// Like [`verify`](Self::verify) for a write that carries the token, unless a recent confirmation is enough.
    pub(super) async fn verify_for_write(&self, states_version: bool) -> Result<(), ExtendError> {
        if lease_check::is_due(self.lease.confirmation_age(), states_version) || self.validity().is_zero() {
            return self.verify().await;
        }
        self.check()
    }

    /// Extends the lease for a heartbeat, but not beyond its maximum hold.
    pub(super) async fn extend(&self, ttl: Duration) -> Result<(), ExtendError> {
        // If the known validity has ended, verify the lease first. The lock's keys outlast the validity by
        // the drift margin, and must not be extended during that margin.
        if self.lease.remaining().is_zero() {
            self.verify().await?;
        }
        self.check()?;
        if self.lease.remaining() >= self.hold_left().min(ttl) {
            return self.verify().await;
        }
        self.record_check();
        match self.lease.extend(capped_ttl(ttl, self.hold_left())).await {
            Ok(()) => self.status.send_modify(|status| status.extensions += 1),
            Err(ExtendError::Lost(reason)) => return Err(self.mark_lost(reason)),
            Err(error) => return Err(error),
        }
        self.check()
    }

    /// Ends this ID, and continues the lease under a new one. `None` if the lease has ended, or is past the first half
    /// of its TTL. The caller must release the result, or deliver it to an heir.
    pub(super) fn pass_on(&self, client: &Client) -> Option<Arc<Self>> {
        if self.validity() < self.id.payload.ttl / 2 {
            return None;
        }
        // The registry stays locked, so that the monitor cannot remove the lease with its permit.
        let mut entries = self.registry.entries();
        let is_passed_on = entries.held.contains_key(&self.id.signature)
            && self.status.send_if_modified(|status| {
                let is_first = status.end_once(LostReason::Released);
                status.is_passed_on |= is_first;
                is_first
            });
        if !is_passed_on {
            return None;
        }
        let permit = entries.note_end(self.id.signature, LostReason::Released)?;
        drop(entries);
        // The heir's maximum hold begins now, which also makes the ID a new one.
        let held_for = self.registry.service.clock.now().since(self.created).as_millis().max(1);
        let hold_until = self.id.payload.hold_until.saturating_add(Duration::from_millis(held_for as u64));
        let id = LeasePayload { hold_until, ..self.id.payload.clone() }.sign(self.owner(), &client.name);
        let heir = self.registry.register(id, Arc::clone(&self.lease), permit);
        if let Some(update) = self.update.get() {
            heir.update.get_or_init(|| Arc::clone(update));
        }
        Some(heir)
    }

    /// Makes this server name an heir as the holder.
    pub(super) fn relabel(&self, text: &str) {
        self.registry.service.heirs.insert(self.owner(), self.lease.relabel(text));
    }

    pub(super) fn is_passed_on(&self) -> bool {
        self.status.borrow().is_passed_on
    }

    pub(super) async fn release(&self) -> ReleaseOutcome {
        let overdue = self.check().is_err();
        self.end(LostReason::Released);
        if self.is_passed_on() {
            return ReleaseOutcome::NotHeld;
        }
        let outcome = self.lease.release().await.outcome;
        if overdue { ReleaseOutcome::NotHeld } else { outcome }
    }

    pub(super) fn extensions(&self) -> u64 {
        self.status.borrow().extensions
    }

    /// Waits until the lease has more than `known` extensions, or has ended. An expiry is reported on time
    /// even if no node replies.
    pub(super) async fn changed(&self, known: u64) -> Result<(), LostReason> {
        let mut status = self.status.subscribe();
        let clock = &self.registry.service.clock;
        loop {
            let validity = self.validity();
            let LeaseStatus { extensions, end, .. } = *status.borrow_and_update();
            match end {
                Some(reason) => return Err(reason),
                None if extensions > known => return Ok(()),
                None if validity.is_zero() => return Err(self.expiry_reason()),
                None => {}
            }
            let poll = async {
                clock.sleep((validity / 2).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
                if self.validity() > MIN_POLL_INTERVAL {
                    let _ = self.verify().await;
                }
            };
            tokio::select! {
                biased;
                _ = status.changed() => {}
                () = clock.sleep(validity) => {}
                () = poll => {}
            }
        }
    }

    /// Removes the lease from the registry once it has ended, on whichever server.
    async fn monitor(self: Arc<Self>) {
        let service = &self.registry.service;
        let ttl = self.id.payload.ttl;
        let mut status = self.status.subscribe();
        let mut pause = FIRST_CHECK_INTERVAL;
        while status.borrow_and_update().end.is_none() {
            // A check well before the deadline distinguishes a release elsewhere from an expiry.
            let validity = self.validity();
            let due = if validity > ttl / 3 { validity - ttl / 4 } else { validity };
            tokio::select! {
                biased;
                () = service.stop.cancelled() => break,
                _ = status.changed() => {}
                () = service.clock.sleep(due.min(pause)) => {
                    let _ = self.verify().await;
                    if self.validity().is_zero() {
                        self.mark_lost(self.expiry_reason());
                    }
                }
            }
            pause = (pause * 3).min(MAX_CHECK_INTERVAL);
        }
        self.registry.entries().held.remove(&self.id.signature);
    }

    fn record_check(&self) {
        self.last_checked.store(self.registry.service.clock.now().as_micros(), Ordering::Relaxed);
    }

    pub(super) fn hold_left(&self) -> Duration {
        self.id.payload.hold_until.saturating_sub(self.registry.service.wall_clock())
    }

    fn expiry_reason(&self) -> LostReason {
        if self.hold_left() < MIN_POLL_INTERVAL { LostReason::MaxHold } else { LostReason::Expired }
    }

    fn mark_lost(&self, reason: LostReason) -> ExtendError {
        let reason = if reason == LostReason::Expired { self.expiry_reason() } else { reason };
        if self.end(reason) {
            self.lease.record_end(reason);
        }
        ExtendError::Lost(reason)
    }

    /// Returns false if the lease had ended already.
    fn end(&self, reason: LostReason) -> bool {
        let is_first = self.status.send_if_modified(|status| status.end_once(reason));
        if is_first {
            self.registry.service.heirs.remove(self.owner());
            self.registry.entries().note_end(self.id.signature, reason);
        }
        is_first
    }
}

impl LeaseStatus {
    /// Returns false if the lease had ended already.
    fn end_once(&mut self, reason: LostReason) -> bool {
        let is_first = self.end.is_none();
        self.end.get_or_insert(reason);
        is_first
    }
}

impl RegistryEntries {
    /// Returns the lease's share of `--max-leases`.
    fn note_end(&mut self, signature: Signature, reason: LostReason) -> Option<OwnedSemaphorePermit> {
        self.ended.truncate(MAX_ENDED_LEASES - 1);
        self.ended.push_front((signature, reason));
        self.held.remove(&signature).map(|(_, permit)| permit)
    }
}
