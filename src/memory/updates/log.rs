//! The log events and retry metrics of an update.

use super::warnings::WarningCause;
use super::{SharedMemory, Strategy, UpdateError};
use crate::memory::store::fault::with_causes;
use crate::memory::{Fence, StoreError};
use crate::proto::FencingToken;
use redfence_proto::memory::update::{Retry, Update};

/// The numbers of update restarts and of request resends from which each is also logged above level `debug`.
const RESTART_LOG_THRESHOLD: u32 = 8;
const RESEND_LOG_THRESHOLD: u32 = 4;

pub(super) struct UpdateLog<'a> {
    pub(super) memory: &'a SharedMemory,
    pub(super) key: &'a str,
    pub(super) strategy: Strategy,
}

impl UpdateLog<'_> {
    pub(super) fn restarting(&self, tries: u32, reason: Retry, machine: &Update) {
        let store = self.memory.store.name();
        let key = self.key;
        let conflicts = machine.conflicts();
        let fenced = machine.leases_lost();
        let lost = reason == Retry::Lease;
        let why = if lost { "the lease ended" } else { "a concurrent write conflicted" };
        tracing::debug!(store, key, conflicts, fenced, why, "restarting the update");
        metered!(retried(store, if lost { "lease" } else { "conflict" }));
        if tries >= RESTART_LOG_THRESHOLD
            && let Some(suppressed) = self.memory.permit_warning(WarningCause::Retries)
        {
            let strategy = self.strategy.name();
            tracing::info!(
                store,
                key,
                strategy,
                conflicts,
                fenced,
                suppressed,
                "the update keeps restarting: {why} every time"
            );
        }
    }

    pub(super) fn resending(&self, error: &StoreError, sent: u32) {
        let store = self.memory.store.name();
        let key = self.key;
        tracing::debug!(store, key, error = with_causes(error), sent, "retrying the store request");
        metered!(retried(store, "store"));
        if sent >= RESEND_LOG_THRESHOLD
            && let Some(suppressed) = self.memory.permit_warning(WarningCause::Unresponsive)
        {
            tracing::warn!(store, key, error = with_causes(error), suppressed, "the store does not answer");
        }
    }

    pub(super) fn fenced(&self, fence: Option<&Fence>, seen: FencingToken) {
        if let Some(suppressed) = self.memory.permit_warning(WarningCause::Fenced) {
            let store = self.memory.store.name();
            let key = self.key;
            let token = fence.map(|fence| fence.token.get());
            tracing::warn!(
                store,
                key,
                token,
                seen = seen.get(),
                suppressed,
                "the store rejects the token of an older lease"
            );
        }
    }
}

impl SharedMemory {
    /// Logs a failed update. Errors of the caller or of its function are only returned.
    pub(in crate::memory) fn report<E>(&self, key: &str, error: &UpdateError<E>) {
        let (cause, why) = match error {
            UpdateError::Work(_)
            | UpdateError::NoLocks
            | UpdateError::KeyReused
            | UpdateError::Changed { .. }
            | UpdateError::Store(StoreError::StaleClaim { .. })
            | UpdateError::Json { .. } => return,
            UpdateError::Conflicts { .. } | UpdateError::Reserved => {
                (WarningCause::Conflicts, error.to_string())
            }
            UpdateError::LeaseLost { .. } | UpdateError::Fenced { .. } => {
                (WarningCause::LeaseLost, error.to_string())
            }
            UpdateError::TokensBehind { .. } => (WarningCause::TokensBehind, error.to_string()),
            UpdateError::Acquire(error) => (WarningCause::Lock, with_causes(error)),
            UpdateError::Store(error) | UpdateError::Unknown { source: error, .. } => {
                (WarningCause::Store, with_causes(error))
            }
        };
        if let Some(suppressed) = self.permit_warning(cause) {
            let key = crate::text::abridged(key);
            tracing::warn!(store = self.store.name(), key, error = why, suppressed, "update abandoned");
        }
    }

    /// Returns the number of suppressed warnings if one with this cause may be logged now.
    fn permit_warning(&self, cause: WarningCause) -> Option<u64> {
        self.warnings.permit(cause, self.clock.now())
    }
}
