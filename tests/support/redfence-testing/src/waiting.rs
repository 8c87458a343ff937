//! Waiting for a condition with a deadline, for tests that run in real time.

use std::fmt::Debug;
use std::panic::Location;
use std::time::{Duration, Instant};

/// How long a test waits for an event before it reports a hang. Whole workloads use a multiple.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// The deadline for an event that must not be mistaken for the expiry of a TTL of 30 seconds or more.
pub const SHORT_DEADLINE: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Measures real time.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    #[expect(clippy::disallowed_methods, reason = "live tests run on real time; no simulation replays them")]
    pub fn start() -> Self {
        Self(Instant::now())
    }

    pub fn elapsed(self) -> Duration {
        self.0.elapsed()
    }
}

/// The result of checking a condition. `true`, `Some` and `Ok` end the wait.
pub trait CheckResult {
    /// What the wait returns.
    type Value;

    /// The error is printed if the deadline has passed.
    fn into_result(self) -> Result<Self::Value, impl Debug>;
}

impl CheckResult for bool {
    type Value = ();

    fn into_result(self) -> Result<(), impl Debug> {
        self.then_some(()).ok_or(false)
    }
}

impl<T> CheckResult for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, impl Debug> {
        self.ok_or(None::<()>)
    }
}

impl<T, E: Debug> CheckResult for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, impl Debug> {
        self
    }
}

/// Blocks until the condition holds, and returns its value. Panics after `limit`.
///
/// In a current-thread runtime this also blocks the background tasks; use `eventually` there.
#[track_caller]
pub fn wait_until<C: CheckResult>(limit: Duration, mut check: impl FnMut() -> C) -> C::Value {
    let deadline = Deadline::new(limit, Location::caller());
    loop {
        if let Some(value) = deadline.evaluate(deadline.has_passed(), check()) {
            return value;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Like [`wait_until`], but lets other tasks run between two checks.
#[track_caller]
#[cfg(feature = "servers")]
pub fn eventually<C: CheckResult>(
    limit: Duration,
    mut check: impl FnMut() -> C,
) -> impl Future<Output = C::Value> {
    eventually_async(limit, move || std::future::ready(check()))
}

/// Like [`eventually`], for a check that awaits.
#[track_caller]
#[cfg(feature = "servers")]
pub fn eventually_async<C: CheckResult, F: Future<Output = C>>(
    limit: Duration,
    check: impl FnMut() -> F,
) -> impl Future<Output = C::Value> {
    let caller = Location::caller();
    async move { Deadline::new(limit, caller).poll_every(POLL_INTERVAL, check).await }
}

/// A limit on real time. Use it directly in a loop that does work between its checks.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    started: Stopwatch,
    limit: Duration,
    caller: &'static Location<'static>,
}

impl Deadline {
    #[track_caller]
    pub fn after(limit: Duration) -> Self {
        Self::new(limit, Location::caller())
    }

    fn new(limit: Duration, caller: &'static Location<'static>) -> Self {
        Self { started: Stopwatch::start(), limit, caller }
    }

    pub fn has_passed(self) -> bool {
        self.started.elapsed() >= self.limit
    }

    /// Panics with `state` if the deadline has passed.
    pub fn check(self, state: impl Debug) {
        assert!(!self.has_passed(), "the wait at {} exceeded {:?}: {state:?}", self.caller, self.limit);
    }

    /// Like [`eventually_async`], at a slower pace for a check that is costly or disturbs the system.
    #[cfg(feature = "servers")]
    pub async fn poll_every<C: CheckResult, F: Future<Output = C>>(
        self,
        interval: Duration,
        mut check: impl FnMut() -> F,
    ) -> C::Value {
        loop {
            let started_late = self.has_passed();
            let Ok(result) = tokio::time::timeout(self.limit, check()).await else {
                panic!("a check of the wait at {} hung for {:?}", self.caller, self.limit);
            };
            if let Some(value) = self.evaluate(started_late, result) {
                return value;
            }
            tokio::time::sleep(interval).await;
        }
    }

    /// Panics only if a check that started late fails. An earlier result may be stale after a stall.
    fn evaluate<C: CheckResult>(self, started_late: bool, condition: C) -> Option<C::Value> {
        match condition.into_result() {
            Err(state) if started_late => {
                self.check(state);
                None
            }
            result => result.ok(),
        }
    }
}
