//! The claims that the server renews for one session.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use redfence::memory::recipes::ClaimGuard;
use redfence::sync::Mutex;
use redfence::{Lease, LostReason};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::held::UnreportedLosses;
use super::hold::HoldDeadline;

/// How many claims one session can have renewed.
pub(super) const MAX_RENEWED: usize = 100;

/// A claim's guard, shared with the timer that ends its hold. `None` once the renewal has stopped.
#[derive(Clone)]
struct GuardSlot(Arc<Mutex<Option<ClaimGuard>>>);

impl GuardSlot {
    fn take(&self) -> Option<ClaimGuard> {
        self.0.lock().take()
    }

    /// Leaves the claim to expire.
    fn stop(&self) {
        drop(self.take().map(ClaimGuard::keep));
    }
}

/// A claim that is renewed until its hold is over. Dropping it gives the task back, unless another session has
/// resumed the claim.
pub(super) struct RenewedClaim {
    guard: GuardSlot,
    lease: Lease,
    hold: Arc<HoldDeadline>,
    agent: String,
    shutdown: CancellationToken,
    _timer: AbortOnDropHandle<()>,
}

impl RenewedClaim {
    pub(super) fn new(
        guard: ClaimGuard,
        hold: Arc<HoldDeadline>,
        agent: String,
        shutdown: CancellationToken,
    ) -> Self {
        let lease = guard.lease().clone();
        let guard = GuardSlot(Arc::new(Mutex::new(Some(guard))));
        let timer_guard = guard.clone();
        let _timer = hold.on_expiry(async move { timer_guard.stop() });
        Self { guard, lease, hold, agent, shutdown, _timer }
    }

    /// Stops the renewal without giving the task back.
    pub(super) fn stop(self) {
        self.guard.stop();
    }

    /// Gives the task back, unless another session has resumed the claim. If the store fails, the claim
    /// expires. An interrupted claim does not count as an attempt.
    pub(super) async fn give_back(self, is_interrupted: bool) {
        if let Some(guard) = self.guard.take().filter(|guard| guard.is_held()) {
            let _ = if is_interrupted { guard.interrupt().await } else { guard.abandon().await };
        }
    }

    /// Stops the renewal, and lets the claim last to the end of its hold. If the store fails, it expires earlier.
    pub(super) async fn leave(&self) {
        if let Some(guard) = self.guard.take() {
            if !guard.is_held() {
                return drop(guard.keep());
            }
            let _ = guard.keep_for(self.hold.remaining()).await;
        }
    }

    fn lost_reason(&self) -> Option<LostReason> {
        self.hold.lost_reason(&self.lease)
    }
}

impl Drop for RenewedClaim {
    fn drop(&mut self) {
        // At shutdown, leave the claim to expire, because the session's client may still be working.
        match self.shutdown.is_cancelled() {
            true => self.guard.stop(),
            false => drop(self.guard.take()),
        }
    }
}

/// The claims that a session renews, by `claim_id`.
#[derive(Default)]
pub(super) struct HeldClaims {
    renewed: BTreeMap<String, RenewedClaim>,
    lost: UnreportedLosses,
}

impl HeldClaims {
    pub(super) fn is_full(&self) -> bool {
        self.renewed.len() >= MAX_RENEWED
    }

    /// Replaces an earlier renewal of the same claim. Returns false if there was one.
    pub(super) fn insert(&mut self, id: String, claim: RenewedClaim) -> bool {
        self.renewed.insert(id, claim).map(RenewedClaim::stop).is_none()
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<RenewedClaim> {
        self.renewed.remove(id)
    }

    pub(super) fn remove_all(&mut self) -> Vec<RenewedClaim> {
        std::mem::take(&mut self.renewed).into_values().collect()
    }

    /// Extends the hold of a claim that is being renewed, and returns the time left.
    pub(super) fn extend(&self, id: &str) -> Option<Duration> {
        self.renewed.get(id).filter(|claim| claim.lease.is_held())?.hold.extend()
    }

    /// The claims of this agent that were lost since its last call.
    pub(super) fn take_losses(&mut self, agent: &str) -> Vec<Value> {
        self.renewed.retain(|id, claim| {
            let Some(reason) = claim.lost_reason() else { return true };
            claim.guard.stop();
            let (lost, hint) = match reason {
                LostReason::QuorumGone => ("stale".to_owned(), "If this claim is yours, stop its work."),
                reason => (reason.to_string(), "If this claim is yours, call task_extend before you go on."),
            };
            self.lost.add(&claim.agent, json!({ "claim_id": id, "lost": lost, "hint": hint }));
            false
        });
        self.lost.take(agent)
    }
}
