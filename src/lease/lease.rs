//! What a back end returns from an acquisition: the lease, and a channel for extending and releasing it.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use redfence_proto::memory::{BackendId, Fence};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::cause::Cause;
use super::clock::Clock;
use super::error::ExtendError;
use super::pending_releases::{PendingRelease, PendingReleases};
use super::report::Report;
use crate::proto::redlock::{LostReason, ReleaseOutcome};
use crate::proto::{FencingToken, Owner, Timestamp, Ttl};
use crate::sync::Mutex;

/// An expiry that is noticed this late shows that the process was not running.
const PAUSE: Duration = Duration::from_millis(500);

const NO_TOKEN: &str = "a lease in classic mode, or that of a task's claim, has no fencing token";

/// A read-only, cloneable view of a held lock: its token, its deadline and whether it is lost. Keeping it
/// does not keep the lock.
///
/// Its methods read the local clock and send no request. If the process was paused or the machine suspended
/// beyond the deadline, the first call afterwards reports the loss.
#[derive(Clone)]
pub struct Lease {
    state: Arc<State>,
}

struct State {
    lock_name: String,
    owner: Owner,
    token: Option<FencingToken>,
    /// Set before a caller receives the lease.
    backend: OnceLock<BackendId>,
    clock: Arc<dyn Clock>,
    granted: Timestamp,
    valid_until: AtomicU64,
    /// The end of the longest hold, if there is one: no extension moves validity beyond it.
    cap: Option<Timestamp>,
    lost: OnceLock<LostReason>,
    /// What every node said to the last extension that failed.
    refused: Mutex<Option<Report>>,
    /// An extension was tried since the last one that succeeded.
    unconfirmed: AtomicBool,
    stop: CancellationToken,
    extended: Notify,
    /// Set when a caller receives the lease.
    #[cfg(feature = "metrics")]
    hold: OnceLock<crate::metrics::Hold>,
}

impl Lease {
    pub(crate) fn new(
        lock_name: String,
        owner: Owner,
        token: Option<FencingToken>,
        valid_until: Timestamp,
        cap: Option<Timestamp>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let valid_until = AtomicU64::new(valid_until.as_micros());
        let state = State {
            lock_name,
            owner,
            token,
            backend: OnceLock::new(),
            granted: clock.now(),
            clock,
            valid_until,
            cap,
            lost: OnceLock::new(),
            refused: Mutex::default(),
            unconfirmed: AtomicBool::new(false),
            stop: CancellationToken::new(),
            extended: Notify::new(),
            #[cfg(feature = "metrics")]
            hold: OnceLock::new(),
        };
        Self { state: Arc::new(state) }
    }

    /// A lease with the same name, owner value and clock, but no token, which the caller keeps up to date.
    pub(crate) fn follower(&self, valid_until: Timestamp) -> Self {
        Self::new(
            self.resource().to_owned(),
            self.owner(),
            None,
            valid_until,
            None,
            Arc::clone(&self.state.clock),
        )
    }

    /// The lock name.
    pub fn resource(&self) -> &str {
        &self.state.lock_name
    }

    /// The index, from 0, if this is a permit of a [semaphore](crate::DistributedLock::semaphore).
    /// [`resource`](Self::resource) is then the name of the permit's own lock.
    pub fn permit(&self) -> Option<u32> {
        crate::proto::primitives::semaphore::parse_permit(self.resource()).map(|(_, index)| index)
    }

    /// The random value stored in the lock keys. Any client that knows it can release the lock.
    pub fn owner(&self) -> Owner {
        self.state.owner
    }

    /// The fencing token. Pass it to every read and write of the protected resource, which must reject a
    /// token smaller than the largest that it has seen.
    ///
    /// Extensions do not change it. It is `None` only in classic mode, and for the lease of a task's claim.
    pub fn token(&self) -> Option<FencingToken> {
        self.state.token
    }

    /// The token with its back end and lock name: what a store checks on reads and writes.
    ///
    /// `None` in classic mode, and for the lease of a task's claim.
    pub fn fence(&self) -> Option<Fence> {
        Some(Fence::new(self.state.backend.get()?.clone(), self.token()?).for_lock(self.resource()))
    }

    /// The [`token`](Self::token), for programs that use the default mode.
    ///
    /// # Panics
    /// In classic mode, and for the lease of a task's claim.
    #[track_caller]
    pub fn fencing_token(&self) -> FencingToken {
        self.token().expect(NO_TOKEN)
    }

    /// The [`fence`](Self::fence), for programs that use the default mode.
    ///
    /// # Panics
    /// As [`fencing_token`](Self::fencing_token).
    #[track_caller]
    pub fn to_fence(&self) -> Fence {
        self.fence().expect(NO_TOKEN)
    }

    /// The time since the lock was granted. For one of several locks, it includes the wait for later ones.
    pub fn age(&self) -> Duration {
        self.state.clock.now().since(self.state.granted)
    }

    pub(crate) fn granted(&self) -> Timestamp {
        self.state.granted
    }

    pub(crate) fn issued_by(&self, backend: BackendId) {
        self.state.backend.get_or_init(|| backend);
    }

    /// The time until the lease ends: the TTL, less the elapsed time and the drift allowance. Zero once the
    /// lock is lost.
    pub fn remaining(&self) -> Duration {
        match self.lost_reason() {
            Some(_) => Duration::ZERO,
            None => self.valid_until().since(self.state.clock.now()),
        }
    }

    /// The lease's deadline, on the lock client's own clock.
    pub fn valid_until(&self) -> Timestamp {
        Timestamp::from_micros(self.state.valid_until.load(Ordering::Acquire))
    }

    /// Whether the lease is still valid.
    ///
    /// The process can be paused right after this check, so the check does not replace the fencing token.
    pub fn is_held(&self) -> bool {
        self.lost_reason().is_none()
    }

    /// Why the lock is lost, or `None` while it is held.
    pub fn lost_reason(&self) -> Option<LostReason> {
        if let Some(reason) = self.state.lost.get() {
            return Some(*reason);
        }
        let until = self.valid_until();
        if self.state.clock.now() < until {
            return None;
        }
        let capped = self.state.cap.is_some_and(|cap| until >= cap);
        Some(self.lose(if capped { LostReason::MaxHold } else { LostReason::Expired }))
    }

    /// Each node's reply to the last failed extension, which explains an actual or imminent loss.
    pub fn refusals(&self) -> Option<Report> {
        self.state.refused.lock().clone()
    }

    /// The likely cause of a loss that was just noticed, judged from local state alone. `None` if `reason`
    /// needs no explanation.
    pub(crate) fn cause(&self, reason: LostReason) -> Option<Cause> {
        match reason {
            LostReason::QuorumGone => Some(Cause::Removed),
            LostReason::Expired if self.state.clock.now().since(self.valid_until()) > PAUSE => {
                Some(Cause::Paused)
            }
            LostReason::Expired if self.state.unconfirmed.load(Ordering::Relaxed) => Some(Cause::Unreachable),
            LostReason::Expired => Some(Cause::NotExtended),
            _ => None,
        }
    }

    pub(crate) fn tried_to_extend(&self) {
        self.state.unconfirmed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn refused(&self, report: Report) {
        self.tried_to_extend();
        *self.state.refused.lock() = Some(report);
    }

    /// Waits until the lock is lost. Returns before the keys can expire, even if no node responds, and within
    /// a second after a suspended machine resumes.
    ///
    /// The future cannot complete while all threads of the runtime are blocked; [`is_held`](Self::is_held)
    /// and [`remaining`](Self::remaining) are accurate even then. If the runtime that acquired the lock shuts
    /// down, the lock is lost immediately.
    pub async fn lost(&self) -> LostReason {
        loop {
            if let Some(reason) = self.lost_reason() {
                return reason;
            }
            // Use a separate timer, so that detecting the loss does not depend on the driver.
            tokio::select! {
                biased;
                () = self.state.stop.cancelled() => {}
                () = self.state.clock.sleep(self.remaining()) => {}
            }
        }
    }

    /// Runs `work` until it ends or the lease is lost.
    pub(crate) async fn protect<T>(&self, work: impl Future<Output = T>) -> Result<T, LostReason> {
        tokio::select! {
            biased;
            reason = self.lost() => Err(reason),
            // Work that blocks its thread can outlast the lease within a single poll.
            done = work => self.lost_reason().map_or(Ok(done), Err),
        }
    }

    /// Waits until an extension moves the deadline beyond `known`, and returns the new deadline. Use it to
    /// pass deadlines on to another process. It never returns once the lock is lost.
    pub async fn extended(&self, known: Timestamp) -> Timestamp {
        loop {
            let notified = self.state.extended.notified();
            let until = self.valid_until();
            if until > known {
                return until;
            }
            notified.await;
        }
    }

    /// A token that is cancelled when the lock is lost. Pass it to the work that must stop then. It
    /// needs the runtime in the same way as [`lost`](Self::lost).
    ///
    /// Each call returns a new token. Cancelling it affects only its own clones and children, not the
    /// lease or the tokens of other calls.
    pub fn cancellation_token(&self) -> CancellationToken {
        self.state.stop.child_token()
    }

    pub(crate) fn prolong(&self, valid_until: Timestamp) {
        self.state.unconfirmed.store(false, Ordering::Relaxed);
        self.state.valid_until.fetch_max(valid_until.as_micros(), Ordering::AcqRel);
        #[cfg(feature = "metrics")]
        self.measured(|hold| hold.extended(self.state.clock.now(), self.valid_until()));
        self.state.extended.notify_waiters();
    }

    /// Notes the loss; the first reason stays.
    pub(crate) fn lose(&self, reason: LostReason) -> LostReason {
        let first = *self.state.lost.get_or_init(|| reason);
        self.state.stop.cancel();
        #[cfg(feature = "metrics")]
        self.measured(|hold| hold.end(first, self.state.clock.now(), self.valid_until()));
        first
    }
}

#[cfg(feature = "metrics")]
impl Lease {
    /// Counts the hold as lost, because its holder had to stop just before the expiry. The lease stays valid.
    #[doc(hidden)]
    pub fn count_as_expired(&self) {
        self.measured(|hold| hold.end(LostReason::Expired, self.state.clock.now(), self.valid_until()));
    }

    /// A caller has the lock: from now on its hold is measured.
    pub(crate) fn measure(&self, backend: &'static str) {
        let hold =
            crate::metrics::Hold::new(backend, self.resource(), self.state.clock.now(), self.valid_until());
        // Count a loss that happened before the measurement started.
        if self.state.hold.set(hold).is_ok()
            && let Some(reason) = self.state.lost.get()
        {
            self.lose(*reason);
        }
    }

    pub(crate) fn measured(&self, note: impl FnOnce(&crate::metrics::Hold)) {
        if let Some(hold) = self.state.hold.get() {
            note(hold);
        }
    }

    /// Counts the hold as kept, so that its expiry is not counted as a loss.
    pub(crate) fn count_as_kept(&self) {
        self.measured(|hold| hold.kept(self.state.clock.now()));
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("resource", &self.resource())
            .field("owner", &self.owner().short())
            .field("token", &self.token())
            .field("remaining", &self.remaining())
            .field("lost", &self.lost_reason())
            .finish()
    }
}

/// The driver's reference to a lease. If the driver ends by a panic or with its runtime, dropping this marks
/// the lease as lost.
pub(crate) struct DriverLease {
    lease: Lease,
    left: bool,
}

impl DriverLease {
    pub(crate) fn new(lease: Lease) -> Self {
        Self { lease, left: false }
    }

    /// Detaches the lease from the driver, so that it stays valid until its deadline.
    pub(crate) fn leave(mut self) -> Lease {
        self.left = true;
        self.lease.clone()
    }
}

impl std::ops::Deref for DriverLease {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}

impl Drop for DriverLease {
    fn drop(&mut self) {
        if !self.left {
            self.lease.lose(LostReason::Unattended);
        }
    }
}

/// The outcome of a release, with each node's reply.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ReleaseReport {
    /// Whether the lock was released, was no longer held, or is in an unknown state.
    pub outcome: ReleaseOutcome,
    /// Each node's last reply.
    pub report: Report,
}

/// A holder's request to the driver.
///
/// It is boxed, because a channel allocates space for 32 messages, and a process may hold thousands of locks.
pub(crate) enum Command {
    Extend {
        ttl: Ttl,
        done: oneshot::Sender<Result<(), ExtendError>>,
        span: Span,
    },
    Release {
        done: oneshot::Sender<ReleaseReport>,
        span: Span,
    },
    /// The guard was dropped.
    GuardDropped(PendingRelease),
    /// Leave the keys at the nodes.
    Keep,
}

/// The channel from a holder to the driver. Dropping it requests a release.
pub(crate) trait CommandSender: Send + Sync {
    /// Returns false if the session has ended.
    fn send(&self, command: Box<Command>) -> bool;
}

impl CommandSender for mpsc::UnboundedSender<Box<Command>> {
    fn send(&self, command: Box<Command>) -> bool {
        Self::send(self, command).is_ok()
    }
}

/// A lease, and the channel to its driver.
pub(crate) struct LeaseHandle {
    pub(crate) lease: Lease,
    pub(crate) commands: Box<dyn CommandSender>,
    /// Records the release of a dropped guard, on back ends whose next acquisition could overtake it.
    pub(crate) releases: Option<Arc<PendingReleases>>,
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::super::clock::{RuntimeClock, SystemClock};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lease_is_held_until_its_deadline_and_no_longer() {
        let clock = RuntimeClock::start();
        let validity = Duration::from_secs(1);
        let instant = Duration::from_micros(1);
        let lease =
            Lease::new("r".to_owned(), Owner::from_bits(1), None, clock.now() + validity, None, clock);

        tokio::time::advance(validity - instant).await;
        assert_eq!((lease.is_held(), lease.remaining()), (true, instant));
        tokio::time::advance(instant).await;
        assert_eq!(lease.lost_reason(), Some(LostReason::Expired));
    }

    #[tokio::test]
    async fn cancelling_a_token_does_not_affect_the_lease() {
        let clock = Arc::new(SystemClock::default());
        let until = clock.now() + Duration::from_secs(3600);
        let lease = Lease::new("r".to_owned(), Owner::from_bits(1), None, until, None, clock);
        let earlier = lease.cancellation_token();
        lease.cancellation_token().cancel();
        drop(lease.cancellation_token().drop_guard());
        // This comes first, because `lost` would never yield if the lease's own token were cancelled.
        assert!(!earlier.is_cancelled() && !lease.cancellation_token().is_cancelled());
        assert_eq!((lease.lost().now_or_never(), lease.is_held()), (None, true));

        lease.lose(LostReason::Released);
        assert!(earlier.is_cancelled() && lease.cancellation_token().is_cancelled());
        assert_eq!(lease.lost().await, LostReason::Released);
    }
}
