//! Wall-clock time and random seeds, from the library's clock and entropy source.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use redfence::lock::clock::{Clock, Entropy, SystemClock, SystemEntropy};

/// The wall-clock time, for display.
pub(crate) fn wall() -> SystemTime {
    UNIX_EPOCH + Duration::from_micros(SystemClock::default().unix_micros())
}

/// A seed for a run whose seed the user did not choose: short enough to type.
pub(crate) fn random_seed() -> u64 {
    (SystemEntropy::default().chance() * f64::from(u32::MAX)) as u64
}
