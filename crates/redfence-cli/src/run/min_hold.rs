//! `--min-hold`: stays in the foreground until the hold ends, or a signal arrives.

use redfence::lock::MinHold;
use redfence_proto::Timestamp;

use super::held::HeldLocks;
use super::signals::Signals;
use crate::output::note;

/// Extends the lock until `end`, and returns whether it lasts that long. Otherwise only automatic extensions keep it.
pub(super) async fn extend_to_end(hold: &MinHold, guard: &HeldLocks, end: Timestamp) -> bool {
    if let Some(ttl) = hold.extension(guard.weakest_lease(), end) {
        guard.extend(ttl).await;
    }
    hold.is_stored(guard.weakest_lease(), end)
}

/// Called after the command: releases the lock at `end`. Leaves the lock to expire instead if a signal
/// arrives before then, or has already arrived (`stopped`).
pub(super) async fn finish(
    hold: &MinHold,
    guard: HeldLocks,
    end: Timestamp,
    was_stored: bool,
    stopped: bool,
    signals: &mut Signals,
) {
    let is_stored = was_stored || extend_to_end(hold, &guard, end).await;
    if is_stored {
        // The lease ends before the hold, and its loss must not release the lock. And where the TTL includes the hold,
        // a process that is killed after an extension would block the lock for another whole hold.
        let leases = guard.keep();
        if !stopped {
            run_until_signal(hold.release_at(&leases, end), signals).await;
        }
    } else if !stopped && run_until_signal(hold.wait(guard.leases(), end), signals).await {
        guard.release().await;
    } else {
        note!("warning: the lock may end before --min-hold does, because this process is stopping");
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
