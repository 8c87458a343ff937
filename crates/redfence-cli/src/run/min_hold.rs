//! `--min-hold`: stays in the foreground until the hold ends, or a signal arrives.

use redfence::lock::MinHold;
use redfence_proto::Timestamp;

use super::held::HeldLocks;
use super::signals::Signals;
use crate::output::note;

/// Extends the lease until `end`. After a failure, only automatic extensions keep it.
pub(super) async fn extend_to_end(hold: &MinHold, guard: &HeldLocks, end: Timestamp) {
    if let Some(ttl) = hold.extension(guard.weakest_lease(), end) {
        guard.extend(ttl).await;
    }
}

/// Called after the command: releases the lock at `end`. Leaves the lock to expire instead if a signal
/// arrives before then, or has already arrived (`stopped`).
pub(super) async fn finish(
    hold: &MinHold,
    guard: HeldLocks,
    end: Timestamp,
    stopped: bool,
    signals: &mut Signals,
) {
    if hold.is_over(&guard, end) {
        return guard.release().await;
    }
    extend_to_end(hold, &guard, end).await;
    let is_stored = hold.is_stored(guard.weakest_lease(), end);
    if is_stored && hold.is_in_the_grant() {
        // Stop extending. The TTL includes the hold, so after an extension a killed process would block the
        // lock for another whole hold.
        let leases = guard.keep();
        if !stopped {
            run_until_signal(hold.release_at(&leases, end), signals).await;
        }
    } else if !stopped && run_until_signal(hold.wait(guard.leases(), end), signals).await {
        guard.release().await;
    } else {
        if !is_stored {
            note!("warning: the lock may end before --min-hold does, because this process is stopping");
        }
        guard.keep();
    }
}

/// Runs `step`. Returns false if a termination signal interrupts it.
async fn run_until_signal(step: impl Future<Output = ()>, signals: &mut Signals) -> bool {
    tokio::select! {
        () = step => true,
        _ = signals.stop() => false,
    }
}
