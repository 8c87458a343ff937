//! The locks that depend on this process: those of MCP sessions, read-write locks, and all locks on ZooKeeper.
//!
//! Only the heartbeat of an HTTP client extends its lock. A client that dies sends none, and its lock ends
//! one TTL after its last one: not later, and not earlier, since the client may still work for so long.
//! An MCP client cannot send heartbeats, so the server extends its locks while its session lasts.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::lock::error::ExtendError;
use redfence::lock::{LockState, Overview};
use redfence::memory::{Fence, new_operation};
use redfence::{Lease, LockGuard, LostReason, ReleaseOutcome, Timestamp};
use tokio::sync::{OwnedSemaphorePermit, RwLock};
use tokio_util::sync::CancellationToken;

use super::client::Client;

/// An id has the form `local-SERVER-SECRET`. Load balancers route by its second field.
const ID_PREFIX: &str = "local-";

/// Which process granted a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    ThisServer,
    OtherServer,
}

/// Who extends a lease.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Renewal {
    /// The client, through [`Leases::extend`].
    Heartbeat,
    /// The server, until the maximum hold time or [`Leases::abandon`].
    Automatic,
}

/// What a client was granted.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Terms {
    pub(crate) renewal: Renewal,
    /// Who holds it, for those who wait.
    pub(crate) holder: String,
    pub(crate) ttl: Duration,
    pub(crate) max_hold: Duration,
}

/// One lock that is held for a client.
pub(crate) struct Held {
    pub(crate) id: String,
    client: Client,
    pub(crate) lease: Lease,
    /// For a reader, the fence that rejects earlier writers.
    pub(crate) barrier: Option<Fence>,
    pub(crate) terms: Terms,
    /// The end of the longest hold.
    until: Timestamp,
    overdue: AtomicBool,
    /// `None` once the lock was released or left to its TTL. Extensions share it.
    guard: RwLock<Option<LockGuard>>,
    /// One of the leases that this server allows.
    _place: OwnedSemaphorePermit,
}

impl Held {
    /// Why the lease has ended, if it has.
    pub(crate) fn lost_reason(&self) -> Option<LostReason> {
        let reason = self.lease.lost_reason()?;
        Some(if self.overdue.load(Ordering::Acquire) { LostReason::MaxHold } else { reason })
    }

    /// Waits for the end of the lease.
    pub(crate) async fn lost(&self) -> LostReason {
        let reason = self.lease.lost().await;
        self.lost_reason().unwrap_or(reason)
    }
}

/// All of them, by the number that their clients know.
pub(crate) struct Leases {
    /// A random name for this process.
    pub(crate) server: String,
    clock: Arc<dyn Clock>,
    held: Mutex<HashMap<String, Arc<Held>>>,
    /// Cancelled when the server shuts down.
    stop: CancellationToken,
}

impl Leases {
    pub(crate) fn new(clock: Arc<dyn Clock>, stop: CancellationToken) -> Self {
        Self { server: random_name(), clock, held: Mutex::default(), stop }
    }

    fn held(&self) -> MutexGuard<'_, HashMap<String, Arc<Held>>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a lock for a client until it releases it, sends no more heartbeats, or has held it for as
    /// long as it may.
    pub(super) fn keep(
        self: &Arc<Self>,
        guard: LockGuard,
        barrier: Option<Fence>,
        client: Client,
        terms: Terms,
        place: OwnedSemaphorePermit,
    ) -> Arc<Held> {
        let held = Arc::new(Held {
            id: format!("{ID_PREFIX}{}-{}", self.server, random_name()),
            barrier,
            lease: guard.lease().clone(),
            until: self.clock.now() + terms.max_hold.saturating_sub(guard.age()),
            overdue: AtomicBool::new(false),
            client,
            terms,
            guard: RwLock::new(Some(guard)),
            _place: place,
        });
        self.held().insert(held.id.clone(), Arc::clone(&held));
        tokio::spawn(Arc::clone(self).attend(Arc::clone(&held)));
        held
    }

    async fn attend(self: Arc<Self>, held: Arc<Held>) {
        let automatic = held.terms.renewal == Renewal::Automatic;
        let release = tokio::select! {
            biased;
            // With automatic renewal the lock enforces the maximum hold time, and reports it as a loss.
            _ = held.lease.lost() => automatic,
            () = self.stop.cancelled(), if automatic => false,
            () = self.clock.sleep(held.until.since(self.clock.now())), if !automatic => {
                held.overdue.store(true, Ordering::Release);
                true
            }
        };
        self.held().remove(&held.id);
        let Some(guard) = held.guard.write().await.take() else { return };
        if release {
            guard.release().await;
        } else {
            // The client counts by a clock of its own: the keys keep others out for their whole TTL.
            guard.keep();
        }
    }

    /// The lease of this number, if it is this client's and has not ended.
    pub(crate) fn find(&self, id: &str, client: &Client) -> Option<Arc<Held>> {
        self.held().get(id).filter(|held| held.client.name == client.name).cloned()
    }

    /// `None` unless this is the id of a lease that depends on one process.
    pub(crate) fn origin(&self, id: &str) -> Option<Origin> {
        match id.strip_prefix(ID_PREFIX).and_then(|rest| rest.split_once('-')) {
            Some((server, _)) if server == self.server => Some(Origin::ThisServer),
            Some(_) => Some(Origin::OtherServer),
            // The ids of release 0.4.0 consist of the secret alone.
            None => (id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
                .then_some(Origin::OtherServer),
        }
    }

    /// Who holds this resource, if it is one of this server's clients.
    pub(crate) fn holder(&self, resource: &str) -> Option<String> {
        let held = self.held();
        let held = held.values().find(|held| held.lease.resource() == resource && held.lease.is_held());
        held.map(|held| held.terms.holder.clone())
    }

    /// The holder's label in `seen`. It reaches the nodes after the grant, so this server's own leases supply it too.
    pub(crate) fn label(&self, resource: &str, seen: &Overview) -> Option<String> {
        if let Some(label) = &seen.label {
            return Some(label.text.clone());
        }
        let owner = seen.holder.as_ref().filter(|_| seen.state == LockState::Held)?;
        let is_seen = |lease: &Lease| lease.resource() == resource && lease.owner().to_string() == *owner;
        self.held().values().find(|held| is_seen(&held.lease)).map(|held| held.terms.holder.clone())
    }

    /// How long this lease may still be relied on.
    pub(crate) fn validity(&self, held: &Held) -> Duration {
        held.lease.remaining().min(self.hold_left(held))
    }

    /// The time until its maximum hold ends.
    pub(crate) fn hold_left(&self, held: &Held) -> Duration {
        held.until.since(self.clock.now())
    }

    /// A heartbeat: the lock lives for `ttl` from now, and never beyond its longest hold.
    pub(crate) async fn extend(&self, held: &Held, ttl: Duration) -> Result<(), ExtendError> {
        let left = held.until.since(self.clock.now());
        let ttl = Duration::from_millis(ttl.min(left).as_millis() as u64);
        if ttl > held.lease.remaining() {
            let guard = held.guard.read().await;
            let guard = guard.as_ref().ok_or(ExtendError::Lost(LostReason::Released))?;
            match guard.extend(ttl).await {
                // Two heartbeats at the same time: the later one reports.
                Ok(_) | Err(ExtendError::Overtaken) => {}
                Err(error) => return Err(error),
            }
        }
        match held.lost_reason() {
            None => Ok(()),
            Some(reason) => Err(ExtendError::Lost(reason)),
        }
    }

    /// Gives a lock back.
    pub(crate) async fn release(&self, held: &Held) -> ReleaseOutcome {
        self.held().remove(&held.id);
        // Waits for an extension that is under way: it must not come after the release.
        match held.guard.write().await.take() {
            Some(guard) => guard.release().await.outcome,
            None => ReleaseOutcome::NotHeld,
        }
    }

    /// Releases an automatically renewed lease in the background. Does nothing during shutdown, when
    /// sessions end although their clients may still be working.
    pub(crate) fn abandon(&self, held: &Held) {
        // Such a lease has no heartbeats, so any other user of the guard is already ending it.
        if !self.stop.is_cancelled()
            && let Ok(mut guard) = held.guard.try_write()
        {
            *guard = None;
        }
    }

    /// Leaves all locks to their TTL: the clients go on working, and know until when they may.
    pub(crate) async fn leave(&self) {
        let all: Vec<_> = self.held().drain().map(|(_, held)| held).collect();
        for held in all {
            if let Some(guard) = held.guard.write().await.take() {
                guard.keep();
            }
        }
    }
}

fn random_name() -> String {
    format!("{:032x}", new_operation().0)
}
