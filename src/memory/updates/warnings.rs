//! Rate-limits warnings, because a failing store or a contended key can fail many updates per second.

use std::time::Duration;

use crate::proto::Timestamp;
use crate::sync::Mutex;

/// The minimum time between two warnings with the same cause.
const INTERVAL: Duration = Duration::from_secs(1);

/// Each cause has its own rate limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WarningCause {
    /// The store rejected a token.
    Fenced,
    /// Every attempt conflicted, or the key stayed reserved.
    Conflicts,
    /// Every lease ended before the write.
    LeaseLost,
    /// The lock issues smaller tokens than the store has recorded.
    TokensBehind,
    /// The lock was not acquired.
    Lock,
    /// The store failed.
    Store,
    /// An update keeps restarting.
    Retries,
    /// A request to the store has been resent several times.
    Unresponsive,
}

/// For each cause, the time of the last warning and the number suppressed since.
#[derive(Debug, Default)]
pub(super) struct WarningLimiter(Mutex<Vec<(WarningCause, Timestamp, u64)>>);

impl WarningLimiter {
    /// Returns the number of suppressed warnings if one may be logged now. Otherwise counts this one as
    /// suppressed.
    pub(super) fn permit(&self, cause: WarningCause, now: Timestamp) -> Option<u64> {
        let mut causes = self.0.lock();
        let Some((_, warned_at, suppressed)) = causes.iter_mut().find(|(known, ..)| *known == cause) else {
            causes.push((cause, now, 0));
            return Some(0);
        };
        if now.since(*warned_at) < INTERVAL {
            *suppressed += 1;
            return None;
        }
        *warned_at = now;
        Some(std::mem::take(suppressed))
    }
}
