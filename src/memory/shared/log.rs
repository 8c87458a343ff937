//! The log events and retry metrics of an update.

use super::warnings::Cause;
use super::{SharedMemory, Strategy, UpdateError, Updated};
use crate::memory::fault::in_full;
use crate::memory::{Fence, StoreError};
use crate::proto::FencingToken;
use redfence_proto::memory::update::Retry;

/// From this many restarts of an update, or resends of a request, they are also logged above level `debug`.
const MANY_TRIES: u32 = 8;
const MANY_REQUESTS: u32 = 4;

pub(super) struct Log<'a> {
    pub(super) memory: &'a SharedMemory,
    pub(super) key: &'a str,
    pub(super) strategy: Strategy,
}

impl Log<'_> {
    pub(super) fn begins_again(&self, tries: u32, reason: Retry, so_far: Updated) {
        let (store, key, Updated { conflicts, fenced, .. }) = (self.memory.store.name(), self.key, so_far);
        let lost = reason == Retry::Lease;
        let why = if lost { "the lease ended" } else { "a concurrent write conflicted" };
        tracing::debug!(store, key, conflicts, fenced, why, "restarting the update");
        metered!(retried(store, if lost { "lease" } else { "conflict" }));
        if tries >= MANY_TRIES
            && let Some(suppressed) = self.memory.warns(Cause::Retries)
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

    pub(super) fn resends(&self, error: &StoreError, sent: u32) {
        let (store, key) = (self.memory.store.name(), self.key);
        tracing::debug!(store, key, error = in_full(error), sent, "retrying the store request");
        metered!(retried(store, "store"));
        if sent >= MANY_REQUESTS
            && let Some(suppressed) = self.memory.warns(Cause::Silence)
        {
            tracing::warn!(store, key, error = in_full(error), suppressed, "the store does not answer");
        }
    }

    pub(super) fn fenced(&self, fence: Option<&Fence>, seen: FencingToken) {
        if let Some(suppressed) = self.memory.warns(Cause::Fenced) {
            let (store, key) = (self.memory.store.name(), self.key);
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
            | UpdateError::Store(StoreError::StaleClaim { .. })
            | UpdateError::Json { .. } => return,
            UpdateError::Conflicts { .. } | UpdateError::Reserved => (Cause::Conflicts, error.to_string()),
            UpdateError::LeaseLost { .. } => (Cause::LeaseLost, error.to_string()),
            UpdateError::TokensBehind { .. } => (Cause::TokensBehind, error.to_string()),
            UpdateError::Acquire(error) => (Cause::Lock, in_full(error)),
            UpdateError::Store(error) | UpdateError::Unknown { source: error, .. } => {
                (Cause::Store, in_full(error))
            }
        };
        if let Some(suppressed) = self.warns(cause) {
            tracing::warn!(store = self.store.name(), key, error = why, suppressed, "update abandoned");
        }
    }

    /// Returns the number of suppressed warnings if one with this cause may be logged now.
    fn warns(&self, cause: Cause) -> Option<u64> {
        self.warnings.due(cause, self.clock.now())
    }
}
