//! The settings of an acquisition that takes more than one lock.

use std::time::Duration;

use crate::lease::clock::Clock;
use crate::lock::{DistributedLock, LockRequest};
use crate::proto::Timestamp;

/// The settings of one acquisition of [several locks](DistributedLock::lock_all), or of a
/// [read](DistributedLock::read) or [write](DistributedLock::write) lock. Awaiting it acquires.
#[derive(Clone, Debug)]
#[must_use = "nothing happens before it is awaited, or before acquire, try_acquire or run"]
pub struct Request<K> {
    pub(super) kind: K,
    pub(super) settings: Settings,
}

#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) locks: DistributedLock,
    pub(super) ttl: Duration,
    pub(super) auto_extend: bool,
    timeout: Option<Duration>,
    pub(super) max_hold: Option<Duration>,
    is_for_work: bool,
    backoff: Option<(Duration, Duration)>,
    pub(super) label: Option<String>,
}

impl<K> Request<K> {
    pub(super) fn new(locks: &DistributedLock, kind: K) -> Self {
        let settings = Settings {
            locks: locks.clone(),
            ttl: locks.default_ttl(),
            auto_extend: true,
            timeout: None,
            max_hold: None,
            is_for_work: false,
            backoff: None,
            label: None,
        };
        Self { kind, settings }
    }

    /// For `run`, which extends its leases, and stops its work at their maximum hold.
    pub(super) fn for_work(mut self) -> Self {
        self.settings.is_for_work = true;
        self.auto_extend(true)
    }

    /// Overrides [`LockBuilder::ttl`](crate::LockBuilder::ttl).
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.settings.ttl = ttl;
        self
    }

    /// Waits for at most this long in all. Zero is the same as `try_acquire`. Default: no limit.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout = Some(timeout);
        self
    }

    /// Whether the leases are extended while the guard lives, up to [`max_hold`](Self::max_hold).
    /// Default: true. During the acquisition they are always extended.
    pub fn auto_extend(mut self, on: bool) -> Self {
        self.settings.auto_extend = on;
        self
    }

    /// Overrides [`LockBuilder::max_hold`](crate::LockBuilder::max_hold). It counts from each lock's own
    /// grant, and so includes the wait for later locks, or a writer's wait for readers. With
    /// `auto_extend(false)`, it limits only that wait.
    pub fn max_hold(mut self, max_hold: Duration) -> Self {
        self.settings.max_hold = Some(max_hold);
        self
    }

    /// Overrides [`LockBuilder::backoff`](crate::LockBuilder::backoff).
    pub fn backoff(mut self, initial: Duration, max: Duration) -> Self {
        self.settings.backoff = Some((initial, max));
        self
    }

    /// Overrides [`LockBuilder::label`](crate::LockBuilder::label).
    pub fn label(mut self, text: impl AsRef<str>) -> Self {
        let text = text.as_ref();
        self.settings.label = Some(text.to_owned());
        self
    }
}

impl Settings {
    /// The request for one of the locks, without a timeout.
    pub(super) fn lock(&self, name: &str) -> LockRequest {
        let mut request = self.locks.lock(name).ttl(self.ttl).auto_extend(self.auto_extend);
        if self.is_for_work {
            request = request.for_work();
        }
        if let Some(max_hold) = self.max_hold {
            request = request.max_hold(max_hold);
        }
        if let Some((initial, max)) = self.backoff {
            request = request.backoff(initial, max);
        }
        if let Some(label) = &self.label {
            request = request.label(label);
        }
        request
    }

    /// The settings for a lock that is held only during the acquisition. Its TTL is short, so that a crash
    /// blocks others only briefly.
    pub(super) fn temporary(&self) -> Self {
        Self { ttl: self.ttl.min(self.locks.transient_lock_ttl()), auto_extend: false, ..self.clone() }
    }

    /// Starts the timeout.
    pub(super) fn deadline(&self) -> Deadline<'_> {
        let clock = self.locks.clock();
        Deadline { clock, begun: clock.now(), timeout: self.timeout }
    }
}

/// The time limit that all locks of one acquisition share.
#[derive(Clone, Copy)]
pub(super) struct Deadline<'a> {
    clock: &'a dyn Clock,
    begun: Timestamp,
    timeout: Option<Duration>,
}

impl Deadline<'_> {
    pub(super) fn waits(self) -> bool {
        self.timeout != Some(Duration::ZERO)
    }

    pub(super) fn elapsed(self) -> Duration {
        self.clock.now().since(self.begun)
    }

    pub(super) fn is_over(self) -> bool {
        self.timeout.is_some_and(|timeout| self.elapsed() >= timeout)
    }

    pub(super) fn left(self) -> Option<Duration> {
        self.timeout.map(|timeout| timeout.saturating_sub(self.elapsed()))
    }

    /// Gives a request the remaining time.
    pub(super) fn limit(self, request: LockRequest) -> LockRequest {
        match self.timeout {
            None => request,
            Some(Duration::ZERO) => request.timeout(Duration::ZERO),
            // Never pass zero, which means "try once" and would allow a whole attempt after the deadline.
            Some(timeout) => {
                request.timeout(timeout.saturating_sub(self.elapsed()).max(Duration::from_micros(1)))
            }
        }
    }
}
