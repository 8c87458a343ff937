//! The updates of one key in one process run one at a time, and pass on the value and the lease (`R28`).
//!
//! A driver [joins](Queue::join) the queue and [waits](Queue::wait). Once first, it calls [`Queue::begin`],
//! and then [`Queue::advance`] before each step of its [`Update`]. It [leaves](Queue::leave) in every case.
//!
//! An update inherits a value only if it had joined before the request that read or wrote the value was sent.
//! The value was then current at some time during the call, exactly as if the update had read it. That
//! matters for a result that is not written, since no version check follows.
//!
//! Each update keeps its own write, version check and operation ID. It can therefore stop waiting at any
//! time, and compete like an update of another process.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Outcome, QUICK, Retry, Step, Update};
use crate::Timestamp;

/// The bounds that keep a queue from starving its waiters and other processes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Limits {
    /// The maximum number of updates under one lease or, without a lease, after one read. Writes that follow
    /// each other without a read leave no gap for another process's optimistic update.
    pub updates: u32,
    /// The age from which a lease is no longer passed on.
    pub lease_age: Duration,
    /// How long updates wait in a queue that writes nothing.
    pub stall: Duration,
    /// How long no value is passed on after a conflict, or after a slow function under a lease.
    pub suspension: Duration,
    /// An update function that runs longer than this is *slow*. Under a lease, it needs the key reserved.
    pub quick: Duration,
}

impl Limits {
    /// The limits that the library uses.
    pub const DEFAULT: Self = Self {
        updates: 12,
        lease_age: Duration::from_millis(250),
        stall: Duration::from_secs(1),
        suspension: Duration::from_secs(1),
        quick: QUICK,
    };
}

/// Identifies a queue entry. Earlier entries have smaller tickets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(u64);

/// What a waiting update does next.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Wait {
    /// Run the update, which is now first in the queue.
    Turn,
    /// Ask again at this time, or when it becomes the [first](Queue::first).
    Until(Timestamp),
    /// Leave the queue, and run the update concurrently.
    Leave,
}

/// What passes from one update to the next.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Handover {
    /// The value that was written or kept, with its version.
    pub value: bool,
    /// The lease.
    pub lease: bool,
}

/// The queue of one key. It is discarded when it is empty, and a lease that nobody inherited is released.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Queue {
    limits: Limits,
    entries: BTreeSet<Ticket>,
    next: Ticket,
    /// The current step of the first entry, and when it began.
    step: Option<(Step, Timestamp)>,
    /// When the queue last wrote the key or acquired its lock.
    last_progress: Timestamp,
    /// When a function last left the value as it is.
    last_kept: Timestamp,
    acquired: Timestamp,
    /// The start of the current period in which every update has awaited or held the lock.
    locking_since: Option<Timestamp>,
    /// The updates that have ended since the acquisition, or since the last read without a lease.
    updates: u32,
    suspended_until: Timestamp,
    /// What the previous update passes on.
    handover: Handover,
    version: u64,
    /// This and later entries joined after the request for `version` was sent.
    first_late_ticket: Ticket,
}

impl Queue {
    /// An empty queue.
    pub fn new(limits: Limits, now: Timestamp) -> Self {
        Self {
            limits,
            entries: BTreeSet::new(),
            next: Ticket(0),
            step: None,
            last_progress: now,
            last_kept: now,
            acquired: now,
            locking_since: None,
            updates: 0,
            suspended_until: now,
            handover: Handover::default(),
            version: 0,
            first_late_ticket: Ticket(0),
        }
    }

    /// Appends an entry.
    pub fn join(&mut self) -> Ticket {
        let ticket = self.next;
        self.entries.insert(ticket);
        self.next.0 += 1;
        ticket
    }

    /// Removes an entry. A cancelled update passes nothing on.
    pub fn leave(&mut self, ticket: Ticket) {
        if self.first() == Some(ticket) {
            self.step = None;
        }
        self.entries.remove(&ticket);
    }

    /// The entry whose update may run.
    pub fn first(&self) -> Option<Ticket> {
        self.entries.first().copied()
    }

    /// The entry whose update runs next.
    pub fn second(&self) -> Option<Ticket> {
        self.entries.iter().nth(1).copied()
    }

    /// Decides whether an entry goes on waiting. `locks` tells whether its update would begin by acquiring
    /// the lock. Such an update gains nothing by leaving while the first entry waits for that lock.
    pub fn wait(&self, ticket: Ticket, locks: bool, now: Timestamp) -> Wait {
        if self.first() == Some(ticket) {
            return Wait::Turn;
        }
        let needs_awaited_lock = locks && matches!(self.step, Some((Step::Acquire, _)));
        let stall_start = if needs_awaited_lock { now } else { self.last_progress };
        let until = stall_start + self.limits.stall;
        if now < until { Wait::Until(until) } else { Wait::Leave }
    }

    /// Makes a new `update` that is about to leave begin with the lock, if it may lock and the first entry's
    /// function has stalled the queue. Otherwise all who leave would run their functions at once, for one write.
    /// Functions that keep the value do not conflict, so a stall that follows one asks for no lock.
    pub fn lock_if_stalled(&self, update: &mut Update, now: Timestamp) {
        let is_computing = matches!(self.step, Some((Step::Compute, _)));
        let is_stalled = now >= self.last_progress + self.limits.stall;
        let follows_kept_value = self.last_kept > self.last_progress;
        let may_lock = update.step == Step::Read && update.bounds.lock_after.is_some();
        if is_computing && is_stalled && !follows_kept_value && may_lock {
            update.step = Step::Acquire;
            update.is_lock_optional = true;
        }
    }

    /// How long an entry has waited for the lock, rather than for updates that take none.
    pub fn lock_wait(&self, joined: Timestamp, now: Timestamp) -> Option<Duration> {
        self.locking_since.map(|since| now.since(since.max(joined)))
    }

    /// Withdraws a lease that has become too old to pass on, because the next update is not being polled.
    /// Returns whether the driver must release it.
    pub fn expire(&mut self, now: Timestamp) -> bool {
        let is_too_old = self.handover.lease && !self.can_pass_lease(now);
        if is_too_old {
            self.handover.lease = false;
        }
        is_too_old
    }

    /// Starts the first entry's new `update`, and returns what it inherits. The driver discards a value, and
    /// releases a lease, that is not inherited. `accepts_value` is false if the update must read for itself.
    pub fn begin(&mut self, update: &mut Update, accepts_value: bool, now: Timestamp) -> Handover {
        let offered = std::mem::take(&mut self.handover);
        let needs_lock = update.step == Step::Acquire;
        let inherits_lease = offered.lease && needs_lock && self.can_pass_lease(now);
        // The value is known to be current only if the entry joined before its request was sent (R28).
        let is_fresh = self.first().is_some_and(|ticket| ticket < self.first_late_ticket);
        // An update that has yet to acquire the lock reads under its own lease.
        let must_acquire = needs_lock && !inherits_lease;
        let inherits_value = offered.value && accepts_value && is_fresh && !must_acquire;
        if inherits_lease {
            update.step = Step::Read;
            update.held = true;
            update.inherited_lease = true;
        }
        if inherits_value {
            update.step = Step::Compute;
            update.base_version = self.version;
            update.unreserved = inherits_lease;
        }
        Handover { value: inherits_value, lease: inherits_lease }
    }

    /// Notes the step that the first entry is about to perform. Once its outcome is decided, returns what the
    /// driver must leave for the next update; the update then skips the release of a lease that it passes on.
    ///
    /// `usable` tells whether the driver knows the stored value, and whether the second entry needs the lock.
    pub fn advance(&mut self, update: &mut Update, usable: Handover, now: Timestamp) -> Option<Handover> {
        let previous_step = self.step.replace((update.step, now));
        match previous_step {
            Some((Step::Acquire, _)) if update.held => {
                self.acquired = now;
                self.last_progress = now;
                self.suspended_until = now;
                self.updates = 0;
            }
            // An inherited value skips the read that reserves the key, which a slow function needs.
            Some((Step::Compute, begun)) if update.held && now.since(begun) > self.limits.quick => {
                self.suspended_until = now + self.limits.suspension;
            }
            _ => {}
        }
        match (update.step, update.resume) {
            (Step::Read, _) if update.held => self.first_late_ticket = self.next,
            (Step::Read, _) => {
                self.first_late_ticket = self.next;
                self.updates = 0;
                self.locking_since = None;
            }
            (Step::Compute, _) if !update.held => self.locking_since = None,
            (Step::Acquire, _) if self.locking_since.is_none() => self.locking_since = Some(now),
            // Skip this when resending a write in doubt, because its first copy may have been applied.
            (Step::Write { .. }, _) if !update.in_doubt => self.first_late_ticket = self.next,
            (Step::Pause { reason: Retry::Conflict, .. }, _) => {
                self.suspended_until = now + self.limits.suspension;
            }
            (Step::Done(outcome), _) | (Step::Release, Step::Done(outcome)) => {
                self.handover = self.end(update, outcome, usable, now);
                return Some(self.handover);
            }
            _ => {}
        }
        None
    }

    fn end(&mut self, update: &mut Update, outcome: Outcome, usable: Handover, now: Timestamp) -> Handover {
        match outcome {
            Outcome::Applied(version) => {
                self.version = version;
                self.last_progress = now;
            }
            Outcome::Kept(version) => {
                self.version = version;
                self.last_kept = now;
            }
            _ => return Handover::default(),
        }
        self.updates = self.updates.saturating_add(1);
        if self.updates >= self.limits.updates || self.second().is_none() {
            return Handover::default();
        }
        let passes_value = usable.value && self.suspended_until <= now;
        let passes_lease = usable.lease && update.step == Step::Release && self.can_pass_lease(now);
        if passes_lease {
            // Skip the release, because the lease now belongs to the queue.
            update.step = Step::Done(outcome);
        }
        Handover { value: passes_value, lease: passes_lease }
    }

    fn can_pass_lease(&self, now: Timestamp) -> bool {
        now.since(self.acquired) < self.limits.lease_age
    }
}
