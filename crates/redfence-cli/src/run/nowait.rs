//! `--nowait`: does not wait for a holder, but does wait for a rejoin or a quarantine.

use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::Availability;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::error::AcquireError;
use redfence::lock::report::NodeAnswer;

use crate::output::note;

/// Allows for drift and for the round trips of a rejoin.
const MARGIN: Duration = Duration::from_secs(10);

const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Attempts once, and retries while a recovery is expected to end within `cap`. Waits at most twice `cap` in
/// total, plus a margin.
pub(super) async fn acquire<T, F: Future<Output = Result<T, AcquireError>>>(
    locks: &DistributedLock,
    attempt: impl Fn() -> F,
    cap: Duration,
) -> Result<T, AcquireError> {
    let clock = SystemClock::default();
    let deadline = clock.now() + cap * 2 + MARGIN;
    let mut announced = false;
    let mut retried = false;
    loop {
        let result = attempt().await;
        let Err(AcquireError::NoQuorum { report, .. }) = &result else { return result };
        let reached = report.count(|answer| !matches!(answer, NodeAnswer::Failed(_))) > 0;
        let availability = match report.availability() {
            None if reached => locks.admin().readiness().await.availability(),
            known => known,
        };
        match availability {
            Some(Availability::Recovering(wait)) if wait <= cap + MARGIN && clock.now() + wait < deadline => {
                if !wait.is_zero() && !std::mem::replace(&mut announced, true) {
                    let seconds = wait.as_secs_f64();
                    note!(
                        "waiting {seconds:.1} s for restarted nodes to vote again, when their quarantine ends"
                    );
                }
                clock.sleep(RETRY_PAUSE).await;
            }
            // The attempt overlapped with a rejoin.
            Some(Availability::Ready) if !retried => retried = true,
            _ => return result,
        }
    }
}
