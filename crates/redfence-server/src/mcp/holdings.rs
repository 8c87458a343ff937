//! The locks and claims of one session, and what becomes of them at its end.

use std::sync::MutexGuard;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use redfence::sync::Mutex;
use tokio::task::JoinSet;

use super::claims::HeldClaims;
use super::held::HeldLocks;
use super::lock_ids::outlasts_sessions;
use crate::service::Service;

/// How long the extensions, and then the releases, may take when the session ends.
const END_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Holdings {
    locks: Mutex<HeldLocks>,
    claims: Mutex<HeldClaims>,
    calls: AtomicU64,
}

impl Holdings {
    pub(super) fn locks(&self) -> MutexGuard<'_, HeldLocks> {
        self.locks.lock()
    }

    pub(super) fn claims(&self) -> MutexGuard<'_, HeldClaims> {
        self.claims.lock()
    }

    /// Returns whether this is the session's first call of a tool.
    pub(super) fn count_call(&self) -> bool {
        self.calls.fetch_add(1, Ordering::Relaxed) == 0
    }

    /// Follows a clean end. A client that has made exactly one call opens a session for each, and its model goes on
    /// working. So what that call has acquired is extended to the end of its hold, and forgotten.
    pub(super) async fn leave_after_single_call(&self, service: &Service) {
        if self.calls.load(Ordering::Relaxed) != 1 {
            return;
        }
        let locks = if outlasts_sessions(service) { self.locks().remove_held() } else { Vec::new() };
        let claims = self.claims().remove_all();
        let leaving_locks = join_all(locks.iter().map(|lock| lock.leave(END_TIMEOUT)));
        let leaving_claims =
            tokio::time::timeout(END_TIMEOUT, join_all(claims.iter().map(|claim| claim.leave())));
        let _ = join(leaving_locks, leaving_claims).await;
    }

    /// Releases all locks and renewed claims, after the client has disconnected or a signal has interrupted the server.
    pub(super) async fn release_all(&self, service: &Service, is_interrupted: bool) {
        let locks = std::mem::take(&mut *self.locks());
        drop(locks);
        let releases: JoinSet<_> =
            self.claims().remove_all().into_iter().map(|claim| claim.give_back(is_interrupted)).collect();
        let given = tokio::time::timeout(END_TIMEOUT, releases.join_all());
        let _ = tokio::join!(given, service.locks.drain(END_TIMEOUT));
    }
}
