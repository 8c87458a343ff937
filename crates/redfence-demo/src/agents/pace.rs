//! How fast agents work.

use std::time::Duration;

use redfence::lock::clock::Entropy;

/// How fast agents work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pace {
    /// The minimum duration of the simulated work on a document.
    pub min: Duration,
    /// The maximum duration of that work.
    pub max: Duration,
    /// How long a claimed task belongs to the agent that claimed it.
    pub claim: Duration,
}

impl Pace {
    /// Work takes from `min` to `max`, under locks with this `ttl`. A claim outlives both, so that only a
    /// dead or frozen agent loses one.
    pub fn new(min: Duration, max: Duration, ttl: Duration) -> Self {
        let claim = ttl + max.saturating_mul(2) + Duration::from_millis(500);
        Self { min, max: max.max(min), claim }
    }

    /// Draws a random duration for the work.
    pub(super) fn draw(&self, entropy: &dyn Entropy) -> Duration {
        self.min + (self.max - self.min).mul_f64(entropy.chance())
    }
}
