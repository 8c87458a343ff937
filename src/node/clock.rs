//! The embedded node's default clock. No other module of the node reads the system's time.

use std::time::{Duration, UNIX_EPOCH};

/// Milliseconds since the Unix epoch.
pub(crate) type Clock = dyn Fn() -> u64 + Send + Sync;

/// The wall-clock time at the node's start, advanced by tokio's monotonic clock, so a paused runtime pauses
/// the node. It does not jump when the wall clock is set. It stops during a suspend, so keys then outlive
/// their holders' leases, which is safe.
pub(crate) fn steady_clock() -> impl Fn() -> u64 + Send + Sync {
    #[expect(
        clippy::disallowed_methods,
        reason = "keys end at absolute times, and outlive the process in a log"
    )]
    let wall = std::time::SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    #[expect(clippy::disallowed_methods, reason = "a node is a server, with a clock of its own")]
    let start = tokio::time::Instant::now();
    move || u64::try_from((wall + start.elapsed()).as_millis()).unwrap_or(u64::MAX)
}
