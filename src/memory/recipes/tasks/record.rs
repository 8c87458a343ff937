//! The stored task and its transitions. Performs no I/O. Times are microseconds since 1970.

use std::num::NonZeroU32;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::super::json::FormatVersion;
use crate::memory::store::limits::MAX_TIME;
use crate::proto::memory::claims;

/// A holder's name is only informative. It is truncated so that a claim always fits the record.
const MAX_HOLDER_CHARS: usize = 256;

/// Likewise for the text of an error.
const MAX_ERROR_CHARS: usize = 500;

/// The backoff after a task's first claim. It doubles with each further claim.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// What the time of an index entry means.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Timing {
    /// When the task became free.
    #[default]
    Free,
    /// The end of a claim or of a delay.
    Held,
    /// As `Free`, but a waiting claim passes the task over for this long. Release 0.4.0 reads it as `Free`.
    ///
    /// Release 0.5.0 writes the start and the length of a backoff. This one writes its last second, so that the
    /// index is ordered by the end.
    Backoff(Duration),
}

impl Timing {
    pub(super) const fn encode(self) -> u64 {
        match self {
            Self::Free => 0,
            Self::Held => 1,
            Self::Backoff(duration) => 1 + duration.as_secs(),
        }
    }

    pub(super) const fn decode(number: u64) -> Self {
        match number {
            0 => Self::Free,
            1 => Self::Held,
            _ => Self::Backoff(Duration::from_secs(number - 1)),
        }
    }
}

/// The three time-ordered indexes of a queue. Each task is in one of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Index {
    /// Tasks with attempts left, by the time at which they can be claimed.
    Due,
    /// Tasks with no attempt left, by the end of their last claim. A task therefore becomes dead without a
    /// write.
    Dead,
    /// Completed tasks, by the time of completion.
    Done,
}

/// What the holder of a claim can do.
#[derive(Clone, Copy, Serialize)]
pub(super) enum ClaimAction {
    Complete,
    GiveBack,
    GiveBackAfter(Duration),
    BackOff,
    Extend(Duration),
    /// Extends the claim for a new guard, which takes it over from any earlier one.
    Resume {
        lease: Duration,
        guard: u64,
    },
    /// Gives the task back with a backoff, unless another guard has taken the claim over.
    Abandon {
        guard: Option<u64>,
    },
    /// Gives the task back, and does not count the claim as an attempt.
    Interrupt,
    /// As `Interrupt`, unless another guard has taken the claim over.
    InterruptGuard {
        guard: Option<u64>,
    },
    /// As `Interrupt`, with a delay.
    Postpone(Duration),
    /// Makes the task dead, although it may have attempts left.
    FailPermanently,
}

impl ClaimAction {
    /// Whether the claim is known to be over after this action was applied or refused.
    pub(super) const fn has_ended_claim(self, is_applied: bool) -> bool {
        match self {
            Self::Extend(_) | Self::Resume { .. } => !is_applied,
            // A refusal can also mean that another guard has taken the claim over.
            Self::Abandon { .. } | Self::InterruptGuard { .. } => is_applied,
            _ => true,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    format: FormatVersion,
    pub(super) index: Index,
    /// The position in the index.
    pub(super) time: u64,
    /// The number of the latest claim, or `start` before the first.
    pub(super) claims: u32,
    /// How many numbers belong to purged tasks or to interrupted claims. Clients of 0.5.0 and earlier drop this
    /// field.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) start: u32,
    max_attempts: Option<NonZeroU32>,
    pub(super) holder: Option<String>,
    /// The ID of the guard that last took over the latest claim. If a client of 0.3.0 drops this field, that
    /// guard's claim expires instead of being given back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    resumed_by: Option<u64>,
    /// Why the latest failed attempt has failed. Clients of 0.5.0 and earlier drop this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// When the task was added, claimed or released. Clients of 0.6.0 and earlier drop this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    changed: Option<u64>,
    /// The ID of the task's current index entry. Empty until the record is saved.
    pub(super) entry: String,
    #[serde(skip)]
    pub(super) payload: Vec<u8>,
    /// What `time` means if there is no holder. Only the index entry stores it.
    #[serde(skip)]
    pub(super) timing: Timing,
}

impl Record {
    pub(super) fn new(payload: Vec<u8>, max_attempts: Option<NonZeroU32>, now: u64) -> Self {
        let index = Index::Due;
        let entry = String::new();
        let timing = Timing::Free;
        Self {
            format: FormatVersion,
            index,
            time: now,
            claims: 0,
            start: 0,
            max_attempts,
            holder: None,
            resumed_by: None,
            error: None,
            changed: Some(now),
            entry,
            payload,
            timing,
        }
    }

    /// Makes the first claim's number follow `start`.
    pub(super) fn starting_after(self, start: u32) -> Self {
        Self { claims: start, start, ..self }
    }

    /// How often the task was claimed, apart from interrupted claims.
    pub(super) const fn attempts(&self) -> u32 {
        claims::attempts(self.claims, self.start)
    }

    /// Postpones a task that has just become free. A dead task has nothing to wait for.
    pub(super) fn delay(&mut self, delay: Duration) {
        if self.index == Index::Due && !delay.is_zero() {
            self.time = self.time.saturating_add(micros(delay));
            self.timing = Timing::Held;
        }
    }

    /// Whether claim `number` is the latest and was not ended by its holder. It may have expired.
    pub(super) fn is_claimed_by(&self, number: u32) -> bool {
        claims::is_current(number, self.claims, self.holder.is_some())
    }

    pub(super) fn claim(&mut self, holder: &str, lease: Duration, now: u64) {
        self.error = self.expiry_error().or(self.error.take());
        self.claims = self.claims.saturating_add(1);
        self.resumed_by = None;
        self.changed = Some(now);
        self.holder = Some(holder.chars().take(MAX_HOLDER_CHARS).collect());
        self.time = now.saturating_add(micros(lease));
        if claims::is_last_attempt(self.attempts(), self.max_attempts) {
            self.index = Index::Dead;
        }
    }

    /// Returns false if claim `number` is stale, or if a guard abandons a claim that another has taken over.
    pub(super) fn apply(&mut self, number: u32, action: ClaimAction, error: Option<&str>, now: u64) -> bool {
        if !self.is_claimed_by(number) {
            return false;
        }
        match action {
            ClaimAction::Extend(lease) => self.time = self.time.max(now.saturating_add(micros(lease))),
            ClaimAction::Resume { lease, guard } => {
                self.resumed_by = Some(guard);
                return self.apply(number, ClaimAction::Extend(lease), error, now);
            }
            ClaimAction::Abandon { guard } | ClaimAction::InterruptGuard { guard }
                if guard != self.resumed_by =>
            {
                return false;
            }
            ClaimAction::GiveBack => self.fail(error, now),
            ClaimAction::BackOff | ClaimAction::Abandon { .. } => {
                self.fail(error, now);
                self.back_off();
            }
            ClaimAction::GiveBackAfter(delay) => {
                self.fail(error, now);
                self.delay(delay);
            }
            ClaimAction::Interrupt | ClaimAction::InterruptGuard { .. } => {
                self.start = claims::start_after_interruption(self.claims, self.start);
                self.release(Index::Due, now);
            }
            ClaimAction::Postpone(delay) => {
                self.apply(number, ClaimAction::Interrupt, None, now);
                self.error = error.map(truncated).or(self.error.take());
                // Otherwise a worker would take it again and again, without a limit on attempts.
                self.timing = Timing::Backoff(FIRST_BACKOFF);
                self.delay(delay);
            }
            ClaimAction::FailPermanently => {
                self.index = Index::Dead;
                self.fail(error, now);
            }
            ClaimAction::Complete => {
                self.release(Index::Done, now);
                self.payload.clear();
                self.error = None;
            }
        }
        true
    }

    /// Returns false if the task is not dead.
    pub(super) fn retry(&mut self, now: u64) -> bool {
        let dead = self.is_dead(now);
        if dead {
            self.error = self.last_error(now);
            self.start = claims::start_after_retry(self.claims, self.start, self.max_attempts);
            self.release(Index::Due, now);
        }
        dead
    }

    pub(super) fn is_dead(&self, now: u64) -> bool {
        self.index == Index::Dead && self.time <= now
    }

    /// Why the latest failed attempt has failed, if that is known.
    pub(super) fn last_error(&self, now: u64) -> Option<String> {
        match self.expiry_error() {
            Some(error) if self.time <= now => Some(error),
            _ => self.error.clone(),
        }
    }

    /// Since when the task is in its present state, if that is known.
    pub(super) fn since(&self, now: u64) -> Option<SystemTime> {
        let has_expired = self.holder.is_some() && self.time <= now;
        let has_ended = self.holder.is_none() && self.index != Index::Due;
        if has_expired || has_ended { Some(system_time(self.time)) } else { self.changed.map(system_time) }
    }

    fn expiry_error(&self) -> Option<String> {
        self.holder.as_ref().map(|holder| format!("the claim of {holder} expired"))
    }

    fn fail(&mut self, error: Option<&str>, now: u64) {
        self.error = error.map(truncated);
        self.release(self.index, now);
    }

    /// The backoff restarts from `FIRST_BACKOFF` when a dead task is retried.
    fn back_off(&mut self) {
        let earlier = self.attempts().saturating_sub(1) % self.max_attempts.unwrap_or(NonZeroU32::MAX);
        let backoff = FIRST_BACKOFF.saturating_mul(2_u32.saturating_pow(earlier)).min(MAX_BACKOFF);
        self.delay(backoff - FIRST_BACKOFF);
        self.timing = Timing::Backoff(FIRST_BACKOFF);
    }

    fn release(&mut self, index: Index, now: u64) {
        self.index = index;
        self.holder = None;
        self.time = now;
        self.changed = Some(now);
    }
}

fn truncated(error: &str) -> String {
    error.chars().take(MAX_ERROR_CHARS).collect()
}

/// At the latest in the year 2200.
pub(super) fn system_time(micros: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_micros(micros.min(MAX_TIME.cast_unsigned()))
}

const fn is_zero(number: &u32) -> bool {
    *number == 0
}

pub(super) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
