//! A client clock that a test controls, so that timeouts and TTLs can be longer than any stall.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use redfence::lock::clock::{Clock, SleepFuture, SystemClock};
use redfence_proto::Timestamp;
use redfence_testing::{SHORT_DEADLINE, Stopwatch};
use tokio::sync::watch;

/// Runs in real time unless it is paused or skipped forward. The servers' clocks are unaffected.
#[derive(Debug)]
pub(crate) struct TestClock {
    time: watch::Sender<ClockState>,
    sleeps: Mutex<Vec<Duration>>,
}

#[derive(Clone, Copy, Debug)]
struct ClockState {
    base: Timestamp,
    /// `None` while paused.
    running: Option<Stopwatch>,
}

impl ClockState {
    fn now(self) -> Timestamp {
        self.base + self.running.map_or(Duration::ZERO, Stopwatch::elapsed)
    }
}

impl TestClock {
    pub(crate) fn start() -> Arc<Self> {
        let time = ClockState { base: SystemClock::default().now(), running: Some(Stopwatch::start()) };
        Arc::new(Self { time: watch::Sender::new(time), sleeps: Mutex::default() })
    }

    /// Use it on a current-thread runtime only: a task on another thread could be between reading
    /// the time and starting its timer, and would miss the skip.
    pub(crate) fn skip(&self, duration: Duration) {
        self.time.send_modify(|time| time.base = time.base + duration);
    }

    /// Runs `work` with the clock paused: no round times out, and none is retried.
    pub(crate) async fn paused<T>(&self, work: impl Future<Output = T>) -> T {
        self.time.send_modify(|time| *time = ClockState { base: time.now(), running: None });
        let output = tokio::time::timeout(SHORT_DEADLINE, work).await.expect("it needs no timer");
        self.time.send_modify(|time| time.running = Some(Stopwatch::start()));
        output
    }

    /// The durations of the timers started since the previous call.
    pub(crate) fn take_sleeps(&self) -> Vec<Duration> {
        std::mem::take(&mut self.sleeps.lock().expect("no panic"))
    }
}

impl Clock for TestClock {
    fn now(&self) -> Timestamp {
        self.time.borrow().now()
    }

    fn unix_micros(&self) -> u64 {
        SystemClock::default().unix_micros()
    }

    fn sleep(&self, duration: Duration) -> SleepFuture {
        self.sleeps.lock().expect("no panic").push(duration);
        let (until, time) = (self.now() + duration, self.time.clone());
        Box::pin(async move {
            let mut changes = time.subscribe();
            loop {
                let remaining = until.since(changes.borrow_and_update().now());
                let _ = tokio::time::timeout(remaining, changes.changed()).await;
                if changes.borrow().now() >= until {
                    return;
                }
            }
        })
    }
}
