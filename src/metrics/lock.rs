//! Acquisitions and holds.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::class::class;
use super::table::{
    ACQUIRE_DURATION, EXTENSIONS, HANDOFF_DURATION, HOLD_DURATION, LOCKS_HELD, LOCKS_LOST, VALIDITY_LEFT,
    WAITERS,
};
use crate::proto::Timestamp;
use crate::proto::redlock::LostReason;

/// A caller that is acquiring a lock, until this is dropped.
#[derive(Debug)]
pub(crate) struct Waiting {
    backend: &'static str,
    role: &'static str,
    class: Option<String>,
}

impl Waiting {
    pub(crate) fn new(backend: &'static str, lock_name: &str, is_candidate: bool) -> Self {
        let class = class(lock_name);
        let role = if is_candidate { "candidate" } else { "" };
        WAITERS.add(1.0, &[backend, role], class.as_deref());
        Self { backend, role, class }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        WAITERS.add(-1.0, &[self.backend, self.role], self.class.as_deref());
    }
}

/// An acquisition has ended, with or without the lock.
pub(crate) fn acquired(waiting: &Waiting, outcome: &'static str, after: Duration) {
    ACQUIRE_DURATION.record(
        after.as_secs_f64(),
        &[waiting.backend, outcome, waiting.role],
        waiting.class.as_deref(),
    );
}

/// Records the time from a waiter's notice that the lock is free until its acquisition.
pub(crate) fn handed_off(backend: &'static str, after: Duration) {
    HANDOFF_DURATION.record(after.as_secs_f64(), &[backend], None);
}

/// An extension of a lease that this process may not have acquired.
pub(crate) fn extension(backend: &'static str, outcome: &'static str) {
    EXTENSIONS.count(&[backend, outcome], None);
}

/// The metrics of a held lock. Its end is counted only once.
#[derive(Debug)]
pub(crate) struct Hold {
    backend: &'static str,
    class: Option<String>,
    since: Timestamp,
    /// The validity that the last grant or extension gave, in microseconds.
    validity_micros: AtomicU64,
    ended: AtomicBool,
}

impl Hold {
    pub(crate) fn new(
        backend: &'static str,
        lock_name: &str,
        now: Timestamp,
        valid_until: Timestamp,
    ) -> Self {
        let class = class(lock_name);
        LOCKS_HELD.add(1.0, &[backend], class.as_deref());
        let validity_micros = AtomicU64::new(micros(valid_until.since(now)));
        Self { backend, class, since: now, validity_micros, ended: AtomicBool::new(false) }
    }

    pub(crate) fn extended(&self, now: Timestamp, valid_until: Timestamp) {
        self.validity_micros.store(micros(valid_until.since(now)), Ordering::Relaxed);
        EXTENSIONS.count(&[self.backend, "extended"], None);
    }

    pub(crate) fn not_extended(&self, outcome: &'static str) {
        EXTENSIONS.count(&[self.backend, outcome], None);
    }

    /// The lock is not held any more, for this reason.
    pub(crate) fn end(&self, reason: LostReason, now: Timestamp, valid_until: Timestamp) {
        let lost = match reason {
            LostReason::Released => None,
            LostReason::Expired => Some("expired"),
            LostReason::QuorumGone => Some("quorum_gone"),
            LostReason::MaxHold => Some("max_hold"),
            LostReason::Unattended => Some("unattended"),
            _ => Some("other"),
        };
        if !self.record_end(now, if lost.is_some() { "lost" } else { "released" }) {
            return;
        }
        match lost {
            Some(reason) => LOCKS_LOST.count(&[self.backend, reason], self.class.as_deref()),
            None => {
                let left = micros(valid_until.since(now)) as f64;
                let validity_micros = self.validity_micros.load(Ordering::Relaxed).max(1) as f64;
                VALIDITY_LEFT.record((left / validity_micros).min(1.0), &[self.backend], None);
            }
        }
    }

    /// The keys stay at the nodes until their TTL ends: that is no loss.
    pub(crate) fn kept(&self, now: Timestamp) {
        self.record_end(now, "kept");
    }

    /// Records the end of the hold. Returns false if it had already ended.
    fn record_end(&self, now: Timestamp, end: &'static str) -> bool {
        let first = !self.ended.swap(true, Ordering::Relaxed);
        if first {
            LOCKS_HELD.add(-1.0, &[self.backend], self.class.as_deref());
            let held = now.since(self.since).as_secs_f64();
            HOLD_DURATION.record(held, &[self.backend, end], self.class.as_deref());
        }
        first
    }
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}
