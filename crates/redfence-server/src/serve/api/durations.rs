//! Converts and checks durations, which the API gives in milliseconds.

use std::time::Duration;

use crate::serve::problem::Problem;

/// The longest wait for a lock.
const MAX_WAIT: Duration = Duration::from_secs(60);

pub(super) fn checked_wait(wait_ms: u64) -> Result<Duration, Problem> {
    match Duration::from_millis(wait_ms) {
        wait if wait > MAX_WAIT => Err(Problem::invalid(format_args!(
            "wait_ms: at most {} ms, not {wait_ms} ms",
            MAX_WAIT.as_millis()
        ))),
        wait => Ok(wait),
    }
}

pub(super) fn checked_duration(field: &str, given_ms: u64, max: Duration) -> Result<Duration, Problem> {
    match (1..=millis(max)).contains(&given_ms) {
        true => Ok(Duration::from_millis(given_ms)),
        false => Err(Problem::invalid(format_args!(
            "{field}: this server allows 1 to {} ms, not {given_ms} ms",
            millis(max)
        ))),
    }
}

/// Whole milliseconds, for a response.
pub(super) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
