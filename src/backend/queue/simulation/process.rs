//! A simulated process: its clock, its random generator, and whether it is running.
//!
//! A process acts only on a timer or a reply. A pause is therefore simulated by delaying both, while the
//! clock keeps running.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use tokio::time::{Instant, sleep};

use super::sync::{Watched, lock};
use crate::lease::clock::{Clock, Entropy, SleepFuture};
use crate::proto::{Owner, Timestamp};

/// The scale of `drift_ppm`.
const MILLION: i64 = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RunState {
    Running,
    Paused,
    Dead,
}

/// Clones are the same process.
#[derive(Clone, Debug)]
pub(super) struct Process(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    index: usize,
    begun: Instant,
    /// The microseconds that the clock gains per second; negative for a slow clock.
    drift_ppm: i64,
    run_state: Watched<RunState>,
    rng: Mutex<Rng>,
    owners: AtomicU64,
}

impl Process {
    pub(super) fn new(index: usize, begun: Instant, drift_ppm: i64, seed: u64) -> Self {
        let run_state = Watched::new(RunState::Running);
        let rng = Mutex::new(Rng::with_seed(seed));
        Self(Arc::new(Inner { index, begun, drift_ppm, run_state, rng, owners: AtomicU64::new(0) }))
    }

    pub(super) fn set(&self, run_state: RunState) {
        if !self.is_dead() {
            self.0.run_state.set(run_state);
        }
    }

    pub(super) fn is_dead(&self) -> bool {
        self.0.run_state.get() == RunState::Dead
    }

    /// Waits while the process is paused. Never returns after a crash.
    pub(super) async fn until_running(&self) {
        self.0.run_state.until(RunState::Running).await;
    }

    pub(super) fn draw<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        draw(&mut lock(&self.0.rng))
    }

    /// The true time when its clock shows `at`.
    pub(super) fn true_time_at(&self, at: Timestamp) -> Timestamp {
        let local_micros = i64::try_from(at.as_micros()).unwrap_or(i64::MAX / MILLION);
        let elapsed = i128::from(local_micros) * i128::from(MILLION) / i128::from(MILLION + self.0.drift_ppm);
        Timestamp::from_micros(u64::try_from(elapsed).unwrap_or(0))
    }

    /// Whether this process generated the owner value.
    pub(super) fn owns(&self, owner: Owner) -> bool {
        owner.to_bits() >> 112 == self.0.index as u128 + 1
    }
}

impl Clock for Process {
    fn now(&self) -> Timestamp {
        let elapsed = i128::from(micros(self.0.begun.elapsed()));
        let local_micros = elapsed * i128::from(MILLION + self.0.drift_ppm) / i128::from(MILLION);
        Timestamp::from_micros(u64::try_from(local_micros).unwrap_or(0))
    }

    fn unix_micros(&self) -> u64 {
        self.now().as_micros()
    }

    fn sleep(&self, span: Duration) -> SleepFuture {
        let process = self.clone();
        Box::pin(async move {
            let until = process.true_time_at(process.now() + span);
            let now = Timestamp::from_micros(micros(process.0.begun.elapsed()));
            sleep(until.since(now) + Duration::from_micros(1)).await;
            process.until_running().await;
        })
    }
}

impl Entropy for Process {
    fn owner(&self) -> Owner {
        let count = self.0.owners.fetch_add(1, Ordering::Relaxed) + 1;
        Owner::from_bits((self.0.index as u128 + 1) << 112 | u128::from(count) << 96)
    }

    fn chance(&self) -> f64 {
        self.draw(Rng::f64)
    }
}

pub(super) fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}
