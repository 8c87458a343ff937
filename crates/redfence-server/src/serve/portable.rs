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
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use redfence::lock::PortableLease;
use redfence::memory::Fence;
use redfence::{ExtendError, LostReason, Owner, ReleaseOutcome, Timestamp};
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::lease_id::{Claims, LeaseId, Tag, is_secret};
use crate::service::Service;
use crate::service::client::Client;
use crate::service::leases::Terms;

/// How many ended leases are remembered, to tell their clients the reason.
const REMEMBERED: usize = 1024;

/// How soon, and at least how often, the granting server checks on a lease that it does not hear of.
const FIRST_CHECK: Duration = Duration::from_secs(3);
const RAREST_CHECK: Duration = Duration::from_secs(60);

/// How many leases a full server checks at a time, and how long it refuses unchecked if all were held.
const SWEEP_SIZE: usize = 32;
const SWEEP_PAUSE: Duration = Duration::from_millis(100);

/// The pauses between the checks for an observer, which get shorter near the deadline.
const LONGEST_POLL: Duration = Duration::from_secs(1);
const SHORTEST_POLL: Duration = Duration::from_millis(50);

/// An allowance for the duration of one round.
const SLACK: Duration = Duration::from_millis(250);

/// The TTL with which a lock stays valid for `hold`, and expires soon after.
pub(super) fn clipped(ttl: Duration, hold: Duration) -> Duration {
    Duration::from_millis(ttl.min(hold.saturating_add(hold / 50 + SLACK)).as_millis() as u64)
}

/// The portable leases that this server has granted.
pub(super) struct Registry {
    service: Arc<Service>,
    entries: Mutex<Entries>,
    /// Locked during a sweep.
    next_sweep: tokio::sync::Mutex<Timestamp>,
}

#[derive(Default)]
struct Entries {
    held: HashMap<Tag, (Arc<Portable>, OwnedSemaphorePermit)>,
    ended: VecDeque<(Tag, LostReason)>,
}

/// One lease, whose id has been verified.
pub(crate) struct Portable {
    registry: Arc<Registry>,
    pub(super) id: LeaseId,
    lease: PortableLease,
    news: watch::Sender<News>,
    created: Timestamp,
    /// When the nodes were last asked about it, in microseconds; 0 if never.
    checked: AtomicU64,
}

#[derive(Clone, Copy, Default)]
struct News {
    extensions: u64,
    end: Option<LostReason>,
}

/// How a lease was found.
pub(super) enum Found {
    /// In the registry. Another server may have released it.
    Registered(Arc<Portable>),
    /// On the nodes, just now.
    Resumed(Arc<Portable>),
}

impl Registry {
    pub(super) fn new(service: Arc<Service>) -> Arc<Self> {
        let next_sweep = service.clock.now().into();
        Arc::new(Self { service, entries: Mutex::default(), next_sweep })
    }

    /// At `--max-leases`, looks for leases that have ended on another server.
    pub(super) async fn make_room(&self) {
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

    fn least_recently_checked(&self) -> Vec<Arc<Portable>> {
        let entries = self.entries();
        let leases = entries.held.values().map(|(lease, _)| lease);
        let mut leases: Vec<_> =
            leases.map(|lease| ((lease.checked.load(Ordering::Relaxed), lease.created), lease)).collect();
        if leases.len() > SWEEP_SIZE {
            leases.select_nth_unstable_by_key(SWEEP_SIZE, |(rank, _)| *rank);
        }
        leases.into_iter().take(SWEEP_SIZE).map(|(_, lease)| Arc::clone(lease)).collect()
    }

    /// Registers a new lease. `None` if it has no token.
    pub(super) fn grant(
        self: &Arc<Self>,
        (lease, place): (PortableLease, OwnedSemaphorePermit),
        client: &Client,
        terms: &Terms,
    ) -> Option<Arc<Portable>> {
        let short = terms.max_hold < terms.ttl;
        let left = terms.max_hold.saturating_sub(lease.age());
        let hold = if short { left.min(lease.remaining()) } else { left };
        let (ttl, hold_until) = (clipped(terms.ttl, terms.max_hold), self.wall_clock().saturating_add(hold));
        let claims = Claims { resource: lease.resource().to_owned(), token: lease.token()?, ttl, hold_until };
        let portable = self.portable(claims.seal(lease.owner(), &client.name), lease);
        self.entries().held.insert(portable.id.tag, (Arc::clone(&portable), place));
        tokio::spawn(Arc::clone(&portable).attend());
        Some(portable)
    }

    /// Verifies an id. One that is forged, or unknown for any other reason, reads as released.
    pub(super) async fn find(self: &Arc<Self>, id: LeaseId, client: &Client) -> Result<Found, ExtendError> {
        let registered = self.entries().held.get(&id.tag).map(|(portable, _)| Arc::clone(portable));
        if let Some(portable) = registered.filter(|known| id.is_sealed_by(known.lease.owner(), &client.name))
        {
            return Ok(Found::Registered(portable));
        }
        let ended = self.entries().ended.iter().find(|(tag, _)| *tag == id.tag).map(|(_, reason)| *reason);
        // The release may not have reached the nodes yet.
        if ended == Some(LostReason::Released) {
            return Err(ExtendError::Lost(LostReason::Released));
        }
        let Claims { resource, token, ttl, hold_until } = &id.claims;
        let is_ours = |owner| is_secret(owner) && id.is_sealed_by(owner, &client.name);
        let resumed = self.service.locks.resume(resource, *ttl, Some(*token), is_ours).await;
        let overdue = (*hold_until <= self.wall_clock()).then_some(LostReason::MaxHold);
        match resumed {
            Ok(lease) => Ok(Found::Resumed(self.portable(id, lease))),
            Err(error @ ExtendError::NoQuorum { .. }) if overdue.is_none() => Err(error),
            Err(_) => Err(ExtendError::Lost(ended.or(overdue).unwrap_or(LostReason::Released))),
        }
    }

    fn portable(self: &Arc<Self>, id: LeaseId, lease: PortableLease) -> Arc<Portable> {
        Arc::new(Portable {
            registry: Arc::clone(self),
            id,
            lease,
            news: watch::Sender::default(),
            created: self.service.clock.now(),
            checked: AtomicU64::new(0),
        })
    }

    fn wall_clock(&self) -> Duration {
        Duration::from_millis(self.service.clock.unix_micros() / 1_000)
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Portable {
    pub(super) fn owner(&self) -> Owner {
        self.lease.owner()
    }

    pub(super) fn fence(&self) -> Fence {
        Fence::new(self.registry.service.locks.backend_id(), self.id.claims.token)
            .for_lock(&self.id.claims.resource)
    }

    /// How long the client may rely on the lease, as far as this server knows.
    pub(super) fn validity(&self) -> Duration {
        self.lease.remaining().min(self.hold_left())
    }

    /// Fails if the lease is known to have ended. Asks no node.
    pub(super) fn check(&self) -> Result<(), ExtendError> {
        let end = self.news.borrow().end;
        match end {
            Some(reason) => Err(ExtendError::Lost(reason)),
            None if self.hold_left().is_zero() => Err(self.lose(LostReason::MaxHold)),
            None => Ok(()),
        }
    }

    /// Asks the nodes whether the lease is held. If they cannot say, its known validity decides.
    pub(super) async fn verify(&self) -> Result<(), ExtendError> {
        self.check()?;
        self.note_check();
        let known = self.lease.valid_until();
        // Boxed to keep the task of every lease small.
        match Box::pin(self.lease.verify()).await {
            Ok(()) if self.lease.valid_until() > known + SLACK => {
                self.news.send_modify(|news| news.extensions += 1)
            }
            Ok(()) => {}
            Err(ExtendError::NoQuorum { remaining, .. }) if !remaining.is_zero() => {}
            // Only Redis nodes tell a release on another server from a loss.
            Err(ExtendError::Lost(reason @ LostReason::QuorumGone))
                if self.registry.service.locks.backend_name() != "redlock" =>
            {
                self.end(reason);
            }
            Err(ExtendError::Lost(reason)) => return Err(self.lose(reason)),
            Err(error) => return Err(error),
        }
        self.check()
    }

    /// A heartbeat.
    pub(super) async fn extend(&self, ttl: Duration) -> Result<(), ExtendError> {
        // The keys outlive the validity by the drift margin, and must not be extended then.
        if self.lease.remaining().is_zero() {
            self.verify().await?;
        }
        self.check()?;
        if self.lease.remaining() >= self.hold_left().min(ttl) {
            return self.verify().await;
        }
        self.note_check();
        match self.lease.extend(clipped(ttl, self.hold_left())).await {
            Ok(()) => self.news.send_modify(|news| news.extensions += 1),
            Err(ExtendError::Lost(reason)) => return Err(self.lose(reason)),
            Err(error) => return Err(error),
        }
        self.check()
    }

    pub(super) async fn release(&self) -> ReleaseOutcome {
        let overdue = self.check().is_err();
        self.end(LostReason::Released);
        let outcome = self.lease.release().await.outcome;
        if overdue { ReleaseOutcome::NotHeld } else { outcome }
    }

    pub(super) fn extensions(&self) -> u64 {
        self.news.borrow().extensions
    }

    /// Waits for more than `known` extensions, or for the end, which it reports by the deadline even if
    /// no node answers.
    pub(super) async fn changed(&self, known: u64) -> Result<(), LostReason> {
        let (mut news, clock) = (self.news.subscribe(), &self.registry.service.clock);
        loop {
            let (validity, News { extensions, end }) = (self.validity(), *news.borrow_and_update());
            match end {
                Some(reason) => return Err(reason),
                None if extensions > known => return Ok(()),
                None if validity.is_zero() => return Err(self.expiry()),
                None => {}
            }
            let poll = async {
                clock.sleep((validity / 2).clamp(SHORTEST_POLL, LONGEST_POLL)).await;
                if self.validity() > SHORTEST_POLL {
                    let _ = self.verify().await;
                }
            };
            tokio::select! {
                biased;
                _ = news.changed() => {}
                () = clock.sleep(validity) => {}
                () = poll => {}
            }
        }
    }

    /// Removes the lease from the registry once it has ended, on whichever server.
    async fn attend(self: Arc<Self>) {
        let (service, ttl) = (&self.registry.service, self.id.claims.ttl);
        let (mut news, mut pause) = (self.news.subscribe(), FIRST_CHECK);
        while news.borrow_and_update().end.is_none() {
            // A check well before the deadline tells a release elsewhere from an expiry.
            let validity = self.validity();
            let due = if validity > ttl / 3 { validity - ttl / 4 } else { validity };
            tokio::select! {
                biased;
                () = service.stop.cancelled() => break,
                _ = news.changed() => {}
                () = service.clock.sleep(due.min(pause)) => {
                    let _ = self.verify().await;
                    if self.validity().is_zero() {
                        self.lose(self.expiry());
                    }
                }
            }
            pause = (pause * 3).min(RAREST_CHECK);
        }
        self.registry.entries().held.remove(&self.id.tag);
    }

    fn note_check(&self) {
        self.checked.store(self.registry.service.clock.now().as_micros(), Ordering::Relaxed);
    }

    pub(super) fn hold_left(&self) -> Duration {
        self.id.claims.hold_until.saturating_sub(self.registry.wall_clock())
    }

    fn expiry(&self) -> LostReason {
        if self.hold_left() < SHORTEST_POLL { LostReason::MaxHold } else { LostReason::Expired }
    }

    fn lose(&self, reason: LostReason) -> ExtendError {
        let reason = if reason == LostReason::Expired { self.expiry() } else { reason };
        if self.end(reason) {
            self.lease.record_end(reason);
        }
        ExtendError::Lost(reason)
    }

    /// Returns false if the lease had ended already.
    fn end(&self, reason: LostReason) -> bool {
        let first =
            self.news.send_if_modified(|news| news.end.is_none() && news.end.replace(reason).is_none());
        if first {
            let mut entries = self.registry.entries();
            entries.held.remove(&self.id.tag);
            entries.ended.truncate(REMEMBERED - 1);
            entries.ended.push_front((self.id.tag, reason));
        }
        first
    }
}
