//! A clock for tests that pause Tokio's time.

use redfence::lock::clock::Clock;
use redfence_proto::Timestamp;
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct VirtualClock(pub(crate) Instant);

impl Clock for VirtualClock {
    fn now(&self) -> Timestamp {
        Timestamp::ORIGIN + self.0.elapsed()
    }

    fn unix_micros(&self) -> u64 {
        self.now().as_micros()
    }
}
