//! How long the server keeps a lock or a claim for a model that may have forgotten it.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::sync::Mutex;
use redfence::{Lease, LostReason, Timestamp};
use tokio_util::task::AbortOnDropHandle;

/// The end of a maximum hold. It can be extended until it has passed.
pub(super) struct HoldDeadline {
    clock: Arc<dyn Clock>,
    period: Duration,
    latest_end: Timestamp,
    until: Mutex<Timestamp>,
}

impl HoldDeadline {
    /// Ends `period` after the last extension, and at the latest `total` from now.
    pub(super) fn begin(clock: Arc<dyn Clock>, period: Duration, total: Duration) -> Arc<Self> {
        let now = clock.now();
        Arc::new(Self { clock, period, latest_end: now + total, until: Mutex::new(now + period.min(total)) })
    }

    /// Starts a new period. Returns the time left, or `None` if the hold is over.
    pub(super) fn extend(&self) -> Option<Duration> {
        let mut until = self.until();
        let now = self.clock.now();
        (now < *until).then(|| {
            *until = self.latest_end.min(now + self.period);
            until.since(now)
        })
    }

    /// Why the lease under this hold has ended, if it has.
    pub(super) fn lost_reason(&self, lease: &Lease) -> Option<LostReason> {
        match lease.lost_reason() {
            None | Some(LostReason::Released) if self.is_over() => Some(LostReason::MaxHold),
            reason => reason,
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.remaining().is_zero()
    }

    /// Runs `end` when the hold is over, unless the result is dropped first.
    pub(super) fn on_expiry(
        self: &Arc<Self>,
        end: impl Future<Output = ()> + Send + 'static,
    ) -> AbortOnDropHandle<()> {
        let hold = Arc::clone(self);
        AbortOnDropHandle::new(tokio::spawn(async move {
            while !hold.is_over() {
                hold.clock.sleep(hold.remaining()).await;
            }
            end.await;
        }))
    }

    /// The clock is read under the mutex, so a hold that was seen to be over is never extended.
    pub(super) fn remaining(&self) -> Duration {
        let until = self.until();
        until.since(self.clock.now())
    }

    fn until(&self) -> MutexGuard<'_, Timestamp> {
        self.until.lock()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::service::virtual_clock::VirtualClock;

    const MINUTE: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    #[expect(clippy::disallowed_methods, reason = "virtual time")]
    async fn extensions_move_the_end_up_to_the_ceiling() {
        for (extensions, minutes) in [(&[][..], 5), (&[5], 9), (&[5, 4], 12)] {
            let started = Instant::now();
            let hold = HoldDeadline::begin(Arc::new(VirtualClock(started)), MINUTE * 5, MINUTE * 12);
            let ended = hold.on_expiry(async move { assert_eq!(started.elapsed(), MINUTE * minutes) });
            for &left in extensions {
                sleep(MINUTE * 4).await;
                assert_eq!(hold.extend(), Some(MINUTE * left));
            }
            ended.await.unwrap();
            assert_eq!(hold.extend(), None);
        }
    }
}
