//! A simulated process: its clock, its random generator, and whether it is running.
//!
//! A process acts only on a timer or a reply. A pause is therefore simulated by delaying both, while the
//! clock keeps running.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use tokio::time::{Instant, sleep};

use super::sync::{Observed, lock};
use crate::lease::clock::{Clock, Entropy, SleepFuture};
use crate::proto::{Owner, Timestamp};

/// The scale of `drift_ppm`.
const MILLION: i64 = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pace {
    Runs,
    Stands,
    Dead,
}

/// Clones are the same process.
#[derive(Clone, Debug)]
pub(super) struct Process(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    number: usize,
    begun: Instant,
    /// The microseconds that the clock gains per second; negative for a slow clock.
    gain: i64,
    pace: Observed<Pace>,
    chance: Mutex<Rng>,
    owners: AtomicU64,
}

impl Process {
    pub(super) fn new(number: usize, begun: Instant, gain: i64, seed: u64) -> Self {
        let (pace, chance) = (Observed::new(Pace::Runs), Mutex::new(Rng::with_seed(seed)));
        Self(Arc::new(Inner { number, begun, gain, pace, chance, owners: AtomicU64::new(0) }))
    }

    pub(super) fn set(&self, pace: Pace) {
        if !self.is_dead() {
            self.0.pace.set(pace);
        }
    }

    pub(super) fn is_dead(&self) -> bool {
        self.0.pace.get() == Pace::Dead
    }

    /// Waits while the process is paused. Never returns after a crash.
    pub(super) async fn runs(&self) {
        self.0.pace.until(Pace::Runs).await;
    }

    pub(super) fn draw<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        draw(&mut lock(&self.0.chance))
    }

    /// The true time when its clock shows `at`.
    pub(super) fn when(&self, at: Timestamp) -> Timestamp {
        let shown = i64::try_from(at.as_micros()).unwrap_or(i64::MAX / MILLION);
        let elapsed = i128::from(shown) * i128::from(MILLION) / i128::from(MILLION + self.0.gain);
        Timestamp::from_micros(u64::try_from(elapsed).unwrap_or(0))
    }

    /// Whether this process generated the owner value.
    pub(super) fn has_drawn(&self, owner: Owner) -> bool {
        owner.to_bits() >> 112 == self.0.number as u128 + 1
    }
}

impl Clock for Process {
    fn now(&self) -> Timestamp {
        let elapsed = i128::from(micros(self.0.begun.elapsed()));
        let shown = elapsed * i128::from(MILLION + self.0.gain) / i128::from(MILLION);
        Timestamp::from_micros(u64::try_from(shown).unwrap_or(0))
    }

    fn unix_micros(&self) -> u64 {
        self.now().as_micros()
    }

    fn sleep(&self, span: Duration) -> SleepFuture {
        let process = self.clone();
        Box::pin(async move {
            let until = process.when(process.now() + span);
            let now = Timestamp::from_micros(micros(process.0.begun.elapsed()));
            sleep(until.since(now) + Duration::from_micros(1)).await;
            process.runs().await;
        })
    }
}

impl Entropy for Process {
    fn owner(&self) -> Owner {
        let count = self.0.owners.fetch_add(1, Ordering::Relaxed) + 1;
        Owner::from_bits((self.0.number as u128 + 1) << 112 | u128::from(count) << 96)
    }

    fn chance(&self) -> f64 {
        self.draw(Rng::f64)
    }
}

pub(super) fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}
