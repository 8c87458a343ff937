//! The locks that depend on this process: those of MCP sessions, read-write locks, and all locks on
//! ZooKeeper.
//!
//! An HTTP client's lock is extended only by its heartbeats. If they stop, the lock expires one TTL after the
//! last heartbeat. The server does not release it earlier, because the client may work until then. An MCP
//! client cannot send heartbeats, so the server extends its locks while its session lasts.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::lock::error::ExtendError;
use redfence::lock::{LockState, Overview};
use redfence::memory::{Fence, new_operation};
use redfence::sync::Mutex;
use redfence::{Lease, LockGuard, LostReason, ReleaseOutcome, Timestamp};
use redfence_proto::{Drift, Ttl};
use tokio::sync::{OwnedSemaphorePermit, RwLock};
use tokio_util::sync::CancellationToken;

use super::client::Client;

/// An id has the form `local-SERVER-SECRET`. Load balancers route by its second field.
const ID_PREFIX: &str = "local-";

/// An allowance for one round trip to the nodes.
pub(crate) const ROUND_TRIP_MARGIN: Duration = Duration::from_millis(250);

/// The TTL with which a lock stays valid for `hold`, and expires as soon afterwards as it may.
pub(crate) fn capped_ttl(ttl: Duration, hold: Duration) -> Duration {
    let needed = Drift::default().ttl_left(hold).saturating_add(ROUND_TRIP_MARGIN);
    Duration::from_millis(ttl.min(needed).as_millis() as u64)
}

/// The TTL with which a lock stays valid for `hold`, without another extension.
pub(crate) fn ttl_for(hold: Duration) -> Duration {
    capped_ttl(Ttl::MAX.as_duration(), hold)
}

/// Which process granted a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    ThisServer,
    OtherServer,
}

/// Who extends a lease.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Renewal {
    /// The client, through [`LocalLeases::extend`].
    Heartbeat,
    /// The server, until the maximum hold time or [`LocalLeases::abandon`].
    Automatic,
}

/// The options with which a lease is requested or was granted.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct LeaseOptions {
    pub(crate) renewal: Renewal,
    /// The holder's label, which waiters see.
    pub(crate) holder: String,
    pub(crate) ttl: Duration,
    pub(crate) max_hold: Duration,
}

/// One lock that is held for a client.
pub(crate) struct LocalLease {
    pub(crate) id: String,
    client: Client,
    pub(crate) lease: Lease,
    /// For a reader, the fence that rejects earlier writers.
    pub(crate) barrier: Option<Fence>,
    pub(crate) options: LeaseOptions,
    /// The end of the maximum hold.
    hold_until: Timestamp,
    exceeded_max_hold: AtomicBool,
    /// `None` once the lock was released or left to its TTL. Extensions share it.
    guard: RwLock<Option<LockGuard>>,
    /// Ends the wait of extensions, which would keep `guard` locked while the nodes are silent.
    ending: CancellationToken,
    /// Counts this lease against `--max-leases`.
    _permit: OwnedSemaphorePermit,
}

impl LocalLease {
    /// Why the lease has ended, if it has.
    pub(crate) fn lost_reason(&self) -> Option<LostReason> {
        let reason = self.lease.lost_reason()?;
        Some(if self.exceeded_max_hold.load(Ordering::Acquire) { LostReason::MaxHold } else { reason })
    }

    /// Waits for the end of the lease.
    pub(crate) async fn lost(&self) -> LostReason {
        let reason = self.lease.lost().await;
        self.lost_reason().unwrap_or(reason)
    }
}

/// The leases that depend on this process, by lease ID.
pub(crate) struct LocalLeases {
    /// A random name for this process.
    pub(crate) server_id: String,
    clock: Arc<dyn Clock>,
    held: Mutex<HashMap<String, Arc<LocalLease>>>,
    /// Cancelled when the server shuts down.
    stop: CancellationToken,
}

impl LocalLeases {
    pub(crate) fn new(clock: Arc<dyn Clock>, stop: CancellationToken) -> Self {
        Self { server_id: random_name(), clock, held: Mutex::default(), stop }
    }

    fn held(&self) -> MutexGuard<'_, HashMap<String, Arc<LocalLease>>> {
        self.held.lock()
    }

    /// Keeps a lock for a client until it releases it, sends no more heartbeats, or has held it for as
    /// long as it may.
    pub(super) fn keep(
        self: &Arc<Self>,
        guard: LockGuard,
        barrier: Option<Fence>,
        client: Client,
        options: LeaseOptions,
        permit: OwnedSemaphorePermit,
    ) -> Arc<LocalLease> {
        let held = Arc::new(LocalLease {
            id: format!("{ID_PREFIX}{}-{}", self.server_id, random_name()),
            barrier,
            lease: guard.lease().clone(),
            hold_until: self.clock.now() + options.max_hold.saturating_sub(guard.age()),
            exceeded_max_hold: AtomicBool::new(false),
            client,
            options,
            guard: RwLock::new(Some(guard)),
            ending: CancellationToken::new(),
            _permit: permit,
        });
        self.held().insert(held.id.clone(), Arc::clone(&held));
        tokio::spawn(Arc::clone(self).monitor(Arc::clone(&held)));
        held
    }

    async fn monitor(self: Arc<Self>, held: Arc<LocalLease>) {
        let automatic = held.options.renewal == Renewal::Automatic;
        let release = tokio::select! {
            biased;
            // With automatic renewal the lock enforces the maximum hold time, and reports it as a loss.
            _ = held.lease.lost() => automatic,
            () = self.stop.cancelled(), if automatic => false,
            () = self.clock.sleep(held.hold_until.since(self.clock.now())), if !automatic => {
                held.exceeded_max_hold.store(true, Ordering::Release);
                true
            }
        };
        self.held().remove(&held.id);
        let Some(guard) = held.guard.write().await.take() else { return };
        if release {
            guard.release().await;
        } else {
            // Leave the lock to expire. The client measures its deadline on its own clock, so the lock must
            // exclude others for its whole TTL.
            guard.keep();
        }
    }

    /// The lease with this ID, if it is this client's and has not ended.
    pub(crate) fn find(&self, id: &str, client: &Client) -> Option<Arc<LocalLease>> {
        self.held().get(id).filter(|held| held.client.name == client.name).cloned()
    }

    /// `None` unless this is the id of a lease that depends on one process.
    pub(crate) fn origin(&self, id: &str) -> Option<Origin> {
        let (server_id, _) = id.strip_prefix(ID_PREFIX)?.split_once('-')?;
        Some(if server_id == self.server_id { Origin::ThisServer } else { Origin::OtherServer })
    }

    /// The holder's label, if one of this server's clients holds the lock.
    pub(crate) fn holder(&self, lock_name: &str) -> Option<String> {
        let held = self.held();
        let held = held.values().find(|held| held.lease.resource() == lock_name && held.lease.is_held());
        held.map(|held| held.options.holder.clone())
    }

    /// The label of the holder in `overview`. Labels reach the nodes after the grant, so this server's own
    /// leases are the fallback.
    pub(crate) fn label(&self, lock_name: &str, overview: &Overview) -> Option<String> {
        if let Some(label) = &overview.label {
            return Some(label.text.clone());
        }
        if overview.state != LockState::Held {
            return None;
        }
        let owner = overview.holder.as_ref()?;
        let is_holder = |lease: &Lease| lease.resource() == lock_name && lease.owner().to_string() == *owner;
        self.held().values().find(|held| is_holder(&held.lease)).map(|held| held.options.holder.clone())
    }

    /// How long this lease may still be relied on.
    pub(crate) fn validity(&self, held: &LocalLease) -> Duration {
        held.lease.remaining().min(self.hold_left(held))
    }

    /// The time until its maximum hold ends.
    pub(crate) fn hold_left(&self, held: &LocalLease) -> Duration {
        held.hold_until.since(self.clock.now())
    }

    /// Extends the lock to `ttl` from now, but not beyond its maximum hold.
    pub(crate) async fn extend(&self, held: &LocalLease, ttl: Duration) -> Result<(), ExtendError> {
        let left = self.hold_left(held);
        if ttl.min(left) > held.lease.remaining() {
            let ttl = capped_ttl(ttl, left);
            let guard = held.guard.read().await;
            let guard = guard.as_ref().ok_or(ExtendError::Lost(LostReason::Released))?;
            let extended = held.ending.run_until_cancelled(guard.extend(ttl)).await;
            let is_stopping = self.stop.is_cancelled();
            let ended =
                if is_stopping { ExtendError::Shutdown } else { ExtendError::Lost(LostReason::Released) };
            match extended.ok_or(ended)? {
                // A concurrent, later heartbeat has overtaken this one, and reports the result.
                Ok(_) | Err(ExtendError::Overtaken) => {}
                Err(error) => return Err(error),
            }
        }
        match held.lost_reason() {
            None => Ok(()),
            Some(reason) => Err(ExtendError::Lost(reason)),
        }
    }

    pub(crate) async fn release(&self, held: &LocalLease) -> ReleaseOutcome {
        self.held().remove(&held.id);
        held.ending.cancel();
        match held.guard.write().await.take() {
            Some(guard) => guard.release().await.outcome,
            None => ReleaseOutcome::NotHeld,
        }
    }

    /// Releases an automatically renewed lease in the background. Does nothing during shutdown, when
    /// sessions end although their clients may still be working.
    pub(crate) fn abandon(&self, held: &LocalLease) {
        // `try_write` is enough: this lease has no heartbeats, so any other task that has locked `guard` is
        // already ending the lease.
        if !self.stop.is_cancelled()
            && let Ok(mut guard) = held.guard.try_write()
        {
            *guard = None;
        }
    }

    /// Extends an automatically renewed lease to last for `hold`, and forgets it. Nothing here releases it then, since
    /// another server may extend it. If the nodes do not answer within `timeout`, it ends with its present TTL.
    pub(crate) async fn leave_for(&self, held: &LocalLease, hold: Duration, timeout: Duration) {
        self.held().remove(&held.id);
        let Some(guard) = held.guard.write().await.take() else { return };
        // The automatic extension can overtake this one.
        let extending =
            async { while let Err(ExtendError::Overtaken) = guard.extend(ttl_for(hold)).await {} };
        let _ = tokio::time::timeout(timeout, extending).await;
        guard.forget();
    }

    /// Stops renewing these leases, and releases none, even if the end of one would release another.
    pub(crate) fn forget(&self, all: &[Arc<LocalLease>]) {
        let guards: Vec<_> = all.iter().filter_map(|held| held.guard.try_write().ok()?.take()).collect();
        guards.into_iter().for_each(LockGuard::forget);
    }

    /// Leaves all locks to expire at shutdown, because their clients may keep working until their deadlines.
    pub(crate) async fn leave_to_expire(&self) {
        let all: Vec<_> = self.held().drain().map(|(_, held)| held).collect();
        for held in all {
            held.ending.cancel();
            if let Some(guard) = held.guard.write().await.take() {
                guard.keep();
            }
        }
    }
}

fn random_name() -> String {
    format!("{:032x}", new_operation().0)
}
