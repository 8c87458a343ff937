//! The decisions of a read-modify-write: when to retry, when to lock, and which outcome to report.
//!
//! A driver performs [`Update::step`] and passes the result to [`Update::handle`] until the step is
//! [`Step::Done`]. The machine sees versions and tokens, never values.
//!
//! A write without a reply is *in doubt*. The machine resends that same write, and computes no other,
//! until the store confirms it or proves that it was not applied and never will be. A refusal is such
//! a proof only while the store would still remember the operation: see [`remembers`] and
//! [`may_have_expired`].
//!
//! The updates of one key in one process take turns in a [`queue`], which can spare them the read and the
//! acquisition.

#[doc(hidden)]
pub mod offer;
pub mod queue;

use std::time::Duration;

use super::REMEMBERED_FOR;
use crate::FencingToken;

/// Whether a key now at `version` still remembers every operation applied after version `since`,
/// given that it remembers the latest `window`. False if the version went back.
pub const fn remembers(since: u64, version: u64, window: u64) -> bool {
    since <= version && version - since <= window
}

/// The version that an update of several keys passes to the machine. It grows at least as fast as that of each key,
/// so whatever it [`remembers`], every key does.
#[doc(hidden)]
pub fn joint_version(versions: &[u64]) -> u64 {
    versions.iter().copied().fold(0, u64::wrapping_add)
}

/// Whether a store may have dropped, by age, the operation ID of a write that was first sent `age` ago.
/// Half of [`REMEMBERED_FOR`] is a margin for the store's clock.
pub fn may_have_expired(age: Duration) -> bool {
    age >= REMEMBERED_FOR / 2
}

/// The bounds of one update.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Bounds {
    /// The limit on conflicts, counted separately without the lock and under each lease. It also limits the
    /// number of leases that may be lost.
    pub attempts: u32,
    /// How often one failed request is resent.
    pub resends: u32,
    /// The number of conflicts after which the lock is taken. `None` never takes it.
    pub lock_after: Option<u32>,
    /// How many operation IDs a key remembers: [`REMEMBERED`](super::REMEMBERED).
    pub window: u64,
}

/// What the driver must do next.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// Acquire the key's lock.
    Acquire,
    /// Read the key, under the lease if there is one.
    Read,
    /// Run the caller's function on the value just read.
    Compute,
    /// Send the computed value, under the lease if there is one. All writes carry the same operation ID.
    Write {
        /// The version that it was computed from.
        expected: u64,
    },
    /// Read the key's version without a fence, to resolve a write in doubt.
    Verify,
    /// Release the lock, then report [`Event::Ready`].
    Release,
    /// Back off, then report [`Event::Ready`].
    Pause {
        /// The reason for the retry.
        reason: Retry,
        /// Consecutive retries for this reason, from 1.
        count: u32,
    },
    /// The update has ended.
    Done(Outcome),
}

impl Step {
    /// Whether to cancel this step when the lease ends. A write is awaited, as it may be applied.
    pub const fn ends_with_lease(self) -> bool {
        matches!(self, Self::Read | Self::Compute)
    }
}

/// Why an update backs off.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Retry {
    /// Another writer came first.
    Conflict,
    /// The lease ended, or its token was refused.
    Lease,
    /// A request to the store failed.
    Store,
    /// A locked update has reserved the key.
    Reserved,
}

/// The result of a [`Step`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// The lock is held. A classic lock has no token.
    Acquired(Option<FencingToken>),
    /// The key has this version: the reply to a read, or the refusal of a write.
    Version(u64),
    /// The function produced something to write.
    Computed,
    /// The function left the value as it is.
    Kept,
    /// The operation produced this version, now or earlier.
    Applied(u64),
    /// The store has seen this larger token.
    Fenced(FencingToken),
    /// The write was refused because a locked update has reserved the key.
    Reserved,
    /// No reply. The request may have taken effect, or may yet.
    Unanswered,
    /// The request had no effect, and may be resent.
    Unavailable,
    /// The step had no effect, and must not be retried. The driver keeps the error.
    Failed,
    /// The step was cancelled because the lease ended.
    LeaseEnded,
    /// The pause or the release is over.
    Ready,
}

/// How an update ended. Except after `Applied` and `Unknown`, nothing was written or ever will be.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Outcome {
    /// The last computed value was written once, as this version.
    Applied(u64),
    /// The function left this version as it is.
    Kept(u64),
    /// The write may or may not be applied, but never more than once.
    Unknown,
    /// Every attempt met a conflict.
    Conflicts,
    /// Every lease ended before the write.
    LeaseLost,
    /// A new lease has a smaller token than the store had seen before it was acquired.
    TokensBehind {
        /// The store's token.
        seen: FencingToken,
        /// The lease's token.
        offered: FencingToken,
    },
    /// A step failed with the driver's last error.
    Failed,
}

/// How long a function may run and still be *quick*. Repeating it then costs less than the lock.
const QUICK: Duration = Duration::from_millis(5);

/// How the adaptive updates of a key begin.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Start {
    /// With a read. They still lock after their own conflicts.
    Unlocked,
    /// With the lock.
    Locked,
}

/// One update in progress.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Update {
    bounds: Bounds,
    step: Step,
    /// What follows a pause or a release.
    resume: Step,
    held: bool,
    /// The version last read.
    base_version: u64,
    in_doubt: bool,
    /// Whether the operation ID of the write in doubt may have expired from the store's history.
    expired: bool,
    /// The token that fenced out the previous lease.
    seen: Option<FencingToken>,
    resent: u32,
    reservation_waits: u32,
    /// Conflicts under the current lease, or before the first.
    consecutive_conflicts: u32,
    conflicts: u32,
    leases_lost: u32,
    /// The first lease was passed on by the previous update. Losing it does not count as an attempt, because
    /// part of its validity was already used.
    inherited_lease: bool,
    /// The value was inherited with the lease, so no read has reserved the key. A conflict then does not
    /// count as an attempt.
    unreserved: bool,
    /// Whether any run of the function was quick. `None` before the first.
    is_quick: Option<bool>,
    /// The queue, and no conflict, has asked for the lock. If the acquisition fails, the update goes on without it.
    is_lock_optional: bool,
    /// The locks that are held are those of the [fallback](super::fallback).
    is_fallback: bool,
}

impl Update {
    /// Starts an update.
    pub fn new(bounds: Bounds) -> Self {
        let step = if bounds.lock_after == Some(0) { Step::Acquire } else { Step::Read };
        Self {
            bounds,
            step,
            resume: step,
            held: false,
            base_version: 0,
            in_doubt: false,
            expired: false,
            seen: None,
            resent: 0,
            reservation_waits: 0,
            consecutive_conflicts: 0,
            conflicts: 0,
            leases_lost: 0,
            inherited_lease: false,
            unreserved: false,
            is_quick: None,
            is_lock_optional: false,
            is_fallback: false,
        }
    }

    /// What to do now.
    pub const fn step(&self) -> Step {
        self.step
    }

    /// How often another writer came first.
    pub const fn conflicts(&self) -> u32 {
        self.conflicts
    }

    /// How many leases ended, or were fenced out, before the write.
    pub const fn leases_lost(&self) -> u32 {
        self.leases_lost
    }

    /// Whether the update began under the lease of the previous update in its [`queue`].
    pub const fn has_inherited_lease(&self) -> bool {
        self.inherited_lease
    }

    /// Reports how long the function has run, before its result is passed to [`handle`](Self::handle).
    pub fn note_run(&mut self, duration: Duration) {
        self.is_quick = Some(duration <= QUICK || self.is_quick == Some(true));
    }

    /// How later adaptive updates of the key should begin, if this one has learned it. They lock once a slow
    /// function has needed the lock, and no longer after a quick one.
    pub const fn later_start(&self) -> Option<Start> {
        match (self.is_quick, self.step) {
            (Some(true), _) => Some(Start::Unlocked),
            (Some(false), Step::Acquire) if self.conflicts > 0 => Some(Start::Locked),
            _ => None,
        }
    }

    /// Reports that the update has obtained the locks of its [fallback](super::fallback), before it reads.
    ///
    /// They serve for one attempt. If their lease is refused, the update goes on without them, and uses up no attempt.
    ///
    /// # Panics
    /// At another step, or under a lock.
    #[doc(hidden)]
    pub fn note_fallback(&mut self) {
        assert!(self.step == Step::Read && !self.held, "a fallback precedes an attempt: {self:?}");
        self.held = true;
        self.is_fallback = true;
    }

    /// Reports how long ago the latest computed value was first sent. A driver calls this after each
    /// step, before it passes the result to [`handle`](Self::handle).
    pub fn note_write_age(&mut self, age: Duration) {
        self.expired |= self.in_doubt && may_have_expired(age);
    }

    /// Advances by the result of the current step. An event that does not fit the step counts as
    /// [`Event::Failed`].
    pub fn handle(&mut self, event: Event) {
        // The limit on resends applies to each request, so a reply resets the count.
        if matches!(event, Event::Version(_) | Event::Fenced(_) | Event::Reserved | Event::Acquired(_)) {
            self.resent = 0;
        }
        // Only the acquisition that the queue has asked for is optional, and not a later one.
        let is_lock_optional = std::mem::take(&mut self.is_lock_optional);
        self.step = match (self.step, event) {
            (Step::Done(_), _) => return,
            // These two pauses can follow a release, and `resume` is then the pause itself.
            (Step::Pause { reason: Retry::Lease, .. }, Event::Ready) => Step::Acquire,
            (Step::Pause { reason: Retry::Conflict, .. }, Event::Ready) => Step::Read,
            (Step::Pause { .. }, Event::Ready) | (Step::Release, _) => self.resume,
            (Step::Acquire, Event::Acquired(token)) => self.acquired(token),
            (Step::Acquire, _) if is_lock_optional => Step::Read,
            (Step::Read, Event::Version(version)) => {
                self.base_version = version;
                self.reservation_waits = 0;
                self.unreserved = false;
                Step::Compute
            }
            (Step::Compute, Event::Computed) => Step::Write { expected: self.base_version },
            (Step::Compute, Event::Kept) => self.end(Outcome::Kept(self.base_version)),
            (Step::Read | Step::Compute, Event::LeaseEnded) => self.lease_lost(),
            // The store may refuse only the lease, as one of another back end.
            (Step::Read, Event::Failed) if self.is_fallback => self.lease_lost(),
            (Step::Read | Step::Write { .. }, Event::Applied(version)) => self.end(Outcome::Applied(version)),
            (Step::Read | Step::Write { .. }, Event::Fenced(seen)) => {
                self.seen = Some(seen);
                // An earlier copy of a write in doubt may have been applied, and its operation ID forgotten.
                // The key's version shows whether that is possible.
                if self.in_doubt { Step::Verify } else { self.lease_lost() }
            }
            (Step::Write { .. } | Step::Verify, Event::Version(version)) => self.refused(version),
            (Step::Write { .. }, Event::Reserved) => {
                self.reservation_waits = self.reservation_waits.saturating_add(1);
                self.pause(Retry::Reserved, self.reservation_waits, self.step)
            }
            (Step::Write { .. }, Event::Unanswered | Event::LeaseEnded) => {
                self.in_doubt = true;
                self.resend()
            }
            (Step::Read | Step::Write { .. } | Step::Verify, Event::Unanswered | Event::Unavailable) => {
                self.resend()
            }
            _ => self.fail(),
        };
        if cfg!(debug_assertions) {
            self.assert_invariants();
        }
    }

    fn assert_invariants(&self) {
        assert!(self.in_doubt || !self.expired, "only a write in doubt expires: {self:?}");
        assert!(self.held || !self.is_fallback, "a fallback without its locks: {self:?}");
        if matches!(self.step, Step::Acquire | Step::Done(_)) {
            assert!(!self.held, "the lock was not released: {self:?}");
        }
        match self.step {
            Step::Acquire | Step::Read | Step::Compute => {
                assert!(!self.in_doubt, "a new attempt beside a write in doubt: {self:?}");
            }
            Step::Write { expected } => assert_eq!(expected, self.base_version, "{self:?}"),
            Step::Verify => assert!(self.in_doubt, "nothing to verify: {self:?}"),
            Step::Done(Outcome::Applied(_) | Outcome::Unknown) | Step::Release | Step::Pause { .. } => {}
            Step::Done(_) => assert!(!self.in_doubt, "a write in doubt is reported as not applied: {self:?}"),
        }
    }

    fn acquired(&mut self, token: Option<FencingToken>) -> Step {
        self.held = true;
        self.consecutive_conflicts = 0;
        let seen = self.seen.take();
        match (seen, token) {
            // The holder of `seen` preceded this lease, so a healthy lock issues a larger token.
            (Some(seen), Some(offered)) if offered < seen => {
                self.end(Outcome::TokensBehind { seen, offered })
            }
            _ if self.has_lost_all_leases() => self.end(Outcome::LeaseLost),
            _ => Step::Read,
        }
    }

    /// Handles a final refusal of the write. The key is at `version`.
    fn refused(&mut self, version: u64) -> Step {
        // Without the history, only an unchanged version shows that the write was not applied.
        let window = if self.expired { 0 } else { self.bounds.window };
        if self.in_doubt && !remembers(self.base_version, version, window) {
            return self.end(Outcome::Unknown);
        }
        self.in_doubt = false;
        self.expired = false;
        // A verification follows a refused token, so this is a lost lease and not a conflict.
        if self.step == Step::Verify {
            return self.lease_lost();
        }
        self.conflicts = self.conflicts.saturating_add(1);
        if self.unreserved {
            return self.pause(Retry::Conflict, 1, Step::Read);
        }
        self.consecutive_conflicts += 1;
        if self.consecutive_conflicts >= self.bounds.attempts {
            self.end(Outcome::Conflicts)
        } else if !self.held && self.bounds.lock_after == Some(self.consecutive_conflicts) {
            Step::Acquire
        } else if self.is_fallback {
            self.release_before(Step::Pause { reason: Retry::Conflict, count: self.consecutive_conflicts })
        } else {
            self.pause(Retry::Conflict, self.consecutive_conflicts, Step::Read)
        }
    }

    fn has_lost_all_leases(&self) -> bool {
        let allowed = self.bounds.attempts.saturating_add(u32::from(self.inherited_lease));
        self.leases_lost >= allowed
    }

    fn lease_lost(&mut self) -> Step {
        if self.is_fallback {
            self.seen = None;
            return self.release_before(Step::Read);
        }
        self.leases_lost += 1;
        // After a refused token, acquire the lock again even at the limit, to learn whether its tokens are
        // behind the store's.
        if self.has_lost_all_leases() && self.seen.is_none() {
            return self.end(Outcome::LeaseLost);
        }
        self.release_before(Step::Pause { reason: Retry::Lease, count: self.leases_lost })
    }

    fn resend(&mut self) -> Step {
        if self.resent >= self.bounds.resends {
            return self.fail();
        }
        self.resent += 1;
        self.pause(Retry::Store, self.resent, self.step)
    }

    fn pause(&mut self, reason: Retry, count: u32, resume: Step) -> Step {
        self.resume = resume;
        Step::Pause { reason, count }
    }

    fn fail(&mut self) -> Step {
        self.end(if self.in_doubt { Outcome::Unknown } else { Outcome::Failed })
    }

    fn end(&mut self, outcome: Outcome) -> Step {
        self.release_before(Step::Done(outcome))
    }

    fn release_before(&mut self, next: Step) -> Step {
        self.resume = next;
        self.is_fallback = false;
        if !self.held {
            return next;
        }
        self.held = false;
        Step::Release
    }
}
