//! Acquires a read or write lock (`R24`), by running the [`Entry`] state machine.
//!
//! The lock `NAME` is the *gate*, and each reader holds a further lock, its *slot*. A reader takes its slot
//! while it holds the gate. A writer keeps the gate and acquires every slot once, because a read cannot prove
//! that a slot is free.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_ok};
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::held::{HeldLocks, lost};
use super::readers::{check_name, until_refused};
use super::request::{Deadline, Settings};
use crate::lease::error::AcquireError;
use crate::lock::{LockGuard, SharedGuard};
use crate::proto::memory::Fence;
use crate::proto::primitives::rwlock::{Access, Entry, Input, MAX_READERS, Step, Valid, reader_name};

/// The caller's guard, and the fence of its lease on the gate.
type AcquireResult = Result<(LockGuard, Option<Fence>), AcquireError>;

/// Acquires a read or write lock. For a downgrade, `writer` is the guard of the write lock.
pub(super) fn enter<'a>(
    settings: &'a Settings,
    name: &'a str,
    access: Access,
    mut writer: Option<LockGuard>,
) -> BoxFuture<'a, AcquireResult> {
    Box::pin(async move {
        check_name(&settings.locks, name)?;
        let driver = RwLockDriver {
            settings,
            temporary: settings.temporary(),
            name,
            access,
            deadline: settings.deadline(),
        };
        // A downgrade is never retried, because queuing again would admit other writers between the write
        // lock and the read lock.
        let is_downgrade = writer.is_some();
        loop {
            let mut gate = HeldLocks::default();
            let mut slot = None;
            let error = match driver.attempt(&mut gate, &mut slot, writer.take()).await {
                Ok(entered) => return Ok(entered),
                Err(error) => error,
            };
            drop(slot);
            gate.release().await;
            let is_lost = matches!(error, AcquireError::LostWhileWaiting { .. });
            if !is_lost || is_downgrade || driver.deadline.is_over() {
                return Err(driver.explain(error));
            }
        }
    })
}

struct RwLockDriver<'a> {
    settings: &'a Settings,
    temporary: Settings,
    name: &'a str,
    access: Access,
    deadline: Deadline<'a>,
}

impl RwLockDriver<'_> {
    async fn attempt(
        &self,
        gate: &mut HeldLocks,
        slot: &mut Option<LockGuard>,
        mut writer: Option<LockGuard>,
    ) -> AcquireResult {
        let mut entry = Entry::new(self.access);
        let mut fence = None;
        let mut clearing = FuturesUnordered::new();
        loop {
            let input = match entry.step() {
                Step::AcquireGate => {
                    let is_temporary = self.access == Access::Read || self.initial_ttl().is_some();
                    let guard = match writer.take() {
                        Some(guard) => SharedGuard::new(guard),
                        None => self.acquire_gate().await?,
                    };
                    let random = guard.owner().to_bits() as u32;
                    fence = guard.fence();
                    gate.push_shared(guard, if is_temporary { &self.temporary } else { self.settings });
                    Input::Gate(random)
                }
                Step::TrySlot(index) if !gate.choose(index) => Input::Refused,
                Step::TrySlot(index) => match gate.renew_during(self.try_slot(index)).await.transpose() {
                    Ok(guard) => {
                        *slot = guard;
                        Input::Done
                    }
                    Err(AcquireError::Contended { .. }) => Input::Refused,
                    Err(error) if error.is_retryable() && !self.deadline.is_over() => Input::Refused,
                    Err(error) => return Err(error),
                },
                Step::AwaitSlot => {
                    let any =
                        select_ok((0..MAX_READERS).map(|index| self.acquire_slot(self.settings, index)));
                    *slot =
                        gate.renew_during(async { any.await.map(|(first, _)| first) }).await.transpose()?;
                    Input::Done
                }
                Step::ConfirmGate => self.confirm_gate(std::mem::take(gate)).await,
                Step::ClearSlots => {
                    if clearing.is_empty() {
                        clearing.extend(entry.uncleared().map(|index| self.clear_slot(index)));
                    }
                    match gate.renew_during(clearing.next()).await.flatten() {
                        Some(Ok(index)) => Input::Cleared(index),
                        Some(Err(error)) => {
                            // Let the other slots' attempts end, so that their keys cannot block the caller's
                            // next attempt. All have the same deadline.
                            while error.is_retryable() && clearing.next().await.is_some() {}
                            return Err(error);
                        }
                        None => Input::Done,
                    }
                }
                Step::Refresh if self.initial_ttl().is_some() => self.raise_ttl(gate).await?,
                Step::Refresh => {
                    self.settings.locks.await_extension(self.deadline.left(), gate.refresh()).await;
                    Input::Done
                }
                Step::Grant => {
                    let guard = slot.take().or_else(|| std::mem::take(gate).into_guards().pop());
                    return Ok((guard.ok_or_else(|| lost(self.name, None))?, fence));
                }
                Step::Abandon => {
                    let ended =
                        [gate.get(0), slot.as_ref()].into_iter().flatten().find(|guard| !guard.is_held());
                    return Err(lost(self.name, ended));
                }
            };
            let is_held = |guard: Option<&LockGuard>| guard.is_some_and(|guard| guard.is_held());
            entry.advance(input, Valid { gate: is_held(gate.get(0)), slot: is_held(slot.as_ref()) });
        }
    }

    /// The shorter TTL with which a writer holds the gate while it waits for readers, or `None` if the
    /// requested TTL applies from the start. A writer that dies during that wait blocks later readers for
    /// this long.
    fn initial_ttl(&self) -> Option<Duration> {
        let waits = self.access == Access::Write && self.deadline.waits();
        Some(self.temporary.ttl).filter(|ttl| waits && *ttl < self.settings.ttl)
    }

    async fn acquire_gate(&self) -> Result<Arc<SharedGuard>, AcquireError> {
        let request = |settings: &Settings| self.deadline.limit(settings.lock(self.name));
        match self.access {
            Access::Read => {
                let refusal = until_refused(&self.settings.locks, self.name);
                Box::pin(request(&self.temporary).acquire_as_reader(refusal)).await
            }
            Access::Write => {
                request(self.settings).initial_ttl(self.initial_ttl()).await.map(SharedGuard::new)
            }
        }
    }

    async fn confirm_gate(&self, mut gate: HeldLocks) -> Input {
        let extension = gate.extend(self.temporary.ttl);
        let is_extended =
            self.settings.locks.await_extension(self.deadline.left(), extension).await == Some(true);
        // Awaiting the release costs a round trip, and is needed only if the caller's next request could
        // overtake it.
        if !is_extended || !self.settings.locks.keeps_order() {
            gate.release().await;
        }
        if is_extended { Input::Done } else { Input::Refused }
    }

    async fn raise_ttl(&self, gate: &mut HeldLocks) -> Result<Input, AcquireError> {
        let Settings { locks, ttl, .. } = self.settings;
        gate.stop_renewing();
        let Some(guard) = gate.get(0) else { return Ok(Input::Refused) };
        match locks.extend_with_retries(guard, || *ttl, || self.deadline.left()).await {
            Ok(()) => Ok(Input::Done),
            Err(outage @ AcquireError::NoQuorum { .. }) => Err(outage),
            Err(_) => Ok(Input::Refused),
        }
    }

    fn try_slot(&self, index: u32) -> BoxFuture<'static, Result<LockGuard, AcquireError>> {
        let request = self.settings.lock(&reader_name(self.name, index)).max_attempts(1);
        Box::pin(self.deadline.limit(request).acquire())
    }

    fn acquire_slot(
        &self,
        settings: &Settings,
        index: u32,
    ) -> BoxFuture<'static, Result<LockGuard, AcquireError>> {
        Box::pin(self.deadline.limit(settings.lock(&reader_name(self.name, index))).acquire())
    }

    async fn clear_slot(&self, index: u32) -> Result<u32, AcquireError> {
        let slot = self.acquire_slot(&self.temporary, index).await?;
        // Await the release unless `raise_ttl` follows. In that case, dropping the guard lets the release
        // share a round trip with the gate's extension.
        if self.initial_ttl().is_none() {
            slot.release().await;
        }
        Ok(index)
    }

    /// The error in terms of the read-write lock, and not of one of its slots.
    fn explain(&self, mut error: AcquireError) -> AcquireError {
        if let AcquireError::Contended { resource, waited, .. }
        | AcquireError::NoQuorum { resource, waited, .. }
        | AcquireError::PlaceLost { resource, waited } = &mut error
        {
            *resource = self.name.to_owned();
            *waited = self.deadline.elapsed();
        }
        error
    }
}
