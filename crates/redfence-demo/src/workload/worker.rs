//! One worker: reads the counter, adds 1, writes it back; again and again.

use std::sync::Arc;
use std::time::Duration;

use super::counter::{CounterHandle, CounterReply, parse_counter};
use super::error::ExperimentError;
use super::inject::{HolderFault, Injector};
use super::report::Tally;
use super::watch::Watch;
use crate::clock::Stopwatch;
use redfence::lock::clock::Clock;
use redfence::lock::error::AcquireError;
use redfence::lock::{DistributedLock, LockGuard};
use redfence::memory::{self, Operation, SharedMemory};

/// The lock of all experiments. They share one name, because nodes never delete a token counter.
pub(super) const LOCK_NAME: &str = "simulation/counter";

/// How long one acquisition waits. After that the worker decides whether to go on waiting.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait at the end for releases that are under way: the process may end next, and a
/// busy machine is slow.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How many `NoQuorum` errors one acquisition tolerates while faults are injected.
const MAX_NO_QUORUM: u32 = 3;

pub(super) struct Worker {
    /// Its position among the workers of the run.
    pub(super) index: usize,
    pub(super) ops: u64,
    /// `None`: nothing protects the counter.
    pub(super) locks: Option<DistributedLock>,
    /// Whether reads and writes carry the token.
    pub(super) fenced: bool,
    /// How to update the counter, if not always under the lock.
    pub(super) update_strategy: Option<memory::Strategy>,
    pub(super) counter: CounterHandle,
    /// `None` if no faults are injected.
    pub(super) injector: Option<Arc<Injector>>,
    pub(super) rng: fastrand::Rng,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) watch: Watch,
    pub(super) tally: Tally,
}

/// How one attempt at an operation ended.
enum AttemptOutcome {
    Done,
    /// The lease was lost, or the counter has recorded a larger token.
    Retry,
}

impl Worker {
    pub(super) async fn run(mut self) -> Result<Tally, ExperimentError> {
        let result = self.work().await;
        self.injector.iter().for_each(|injector| injector.worker_finished());
        // Wait for pending releases even after a failure, because they would be lost when the process exits.
        if let Some(locks) = &self.locks {
            locks.drain(DRAIN_TIMEOUT).await;
        }
        result.map(|()| self.tally)
    }

    async fn work(&mut self) -> Result<(), ExperimentError> {
        if let Some(strategy) = self.update_strategy {
            return self.work_with_updates(strategy).await;
        }
        for _ in 0..self.ops {
            let operation_id = redfence::memory::new_operation();
            while let AttemptOutcome::Retry = self.attempt(operation_id).await? {
                self.tally.retries += 1;
            }
            self.watch.tick();
            self.injector.iter().for_each(|injector| injector.tick());
            // Without yielding here, a worker would only ever read its own last write.
            self.simulate_work().await;
        }
        Ok(())
    }

    async fn work_with_updates(&mut self, strategy: memory::Strategy) -> Result<(), ExperimentError> {
        let memory = SharedMemory::shared(Arc::clone(self.counter.store()))
            .max_attempts(u32::MAX)
            .lock_timeout(ACQUIRE_TIMEOUT);
        let memory = match self.locks.clone() {
            Some(locks) => memory.with_locks(locks).one_lock(LOCK_NAME),
            None => memory,
        };
        for _ in 0..self.ops {
            let stopwatch = Stopwatch::start(&self.clock);
            let rng = &mut self.rng;
            let update = memory.update(self.counter.key(), strategy, |value| {
                let yields = rng.u32(1..=4);
                async move {
                    let value = parse_counter(&value.unwrap_or_default())?;
                    yield_times(yields).await;
                    Ok((value + 1).to_string().into_bytes())
                }
            });
            let updated = tokio::select! {
                biased;
                () = self.watch.stop.cancelled() => return Err(ExperimentError::Stopped),
                updated = update => updated.map_err(ExperimentError::from)?,
            };
            self.tally.conflicts += u64::from(updated.conflicts);
            self.tally.fenced_rejections += u64::from(updated.fenced);
            if updated.locked {
                self.tally.acquired(stopwatch.elapsed());
            }
            self.watch.tick();
            self.simulate_work().await;
        }
        Ok(())
    }

    async fn attempt(&mut self, operation_id: Operation) -> Result<AttemptOutcome, ExperimentError> {
        if self.watch.stop.is_cancelled() {
            return Err(ExperimentError::Stopped);
        }
        if self.locks.is_none() {
            return self.add_one(operation_id, None, None).await;
        }
        let guard = self.acquire().await?;
        let lease = guard.lease().clone();
        let outcome = match self.injector.as_ref().and_then(|injector| injector.enter_section()) {
            // A paused worker does not notice the end of its lease, and a write in flight cannot be taken back.
            fault @ Some(HolderFault::Pause(_) | HolderFault::Partition) => {
                self.add_one(operation_id, Some(&guard), fault).await
            }
            fault => tokio::select! {
                biased;
                _ = lease.lost() => Ok(AttemptOutcome::Retry),
                outcome = self.add_one(operation_id, Some(&guard), fault) => outcome,
            },
        };
        guard.release().await;
        outcome
    }

    /// Waits for as long as others hold the lock. Fails if there is no quorum and no injected fault
    /// explains that.
    async fn acquire(&mut self) -> Result<LockGuard, ExperimentError> {
        let Some(locks) = &self.locks else { return Err(ExperimentError::Internal("no lock".to_owned())) };
        let stopwatch = Stopwatch::start(&self.clock);
        let mut no_quorum_left = if self.injector.is_some() { MAX_NO_QUORUM } else { 0 };
        loop {
            // A simulated pause stops only the worker, and would not stop the extensions.
            let request = locks.lock(LOCK_NAME).timeout(ACQUIRE_TIMEOUT).auto_extend(false);
            let acquired = tokio::select! {
                biased;
                () = self.watch.stop.cancelled() => return Err(ExperimentError::Stopped),
                acquired = request.acquire() => acquired,
            };
            match acquired {
                Ok(guard) => {
                    self.tally.acquired(stopwatch.elapsed());
                    return Ok(guard);
                }
                Err(AcquireError::Contended { .. } | AcquireError::ValidityExhausted { .. }) => {}
                Err(AcquireError::NoQuorum { .. }) if no_quorum_left > 0 => no_quorum_left -= 1,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The critical section.
    async fn add_one(
        &mut self,
        operation_id: Operation,
        guard: Option<&LockGuard>,
        fault: Option<HolderFault>,
    ) -> Result<AttemptOutcome, ExperimentError> {
        let token = if self.fenced { guard.and_then(|guard| guard.token()) } else { None };
        let CounterReply::Value(value) = self.counter.read(token).await? else {
            return Ok(self.count_rejection());
        };
        self.simulate_work().await;
        if let (Some(HolderFault::ClockJump), Some(injector)) = (fault, &self.injector) {
            injector.jump_clocks().await;
        }
        if guard.is_some_and(|guard| !guard.is_held()) {
            return Ok(AttemptOutcome::Retry);
        }
        if let (Some(HolderFault::Pause(length)), Some(injector)) = (fault, &self.injector) {
            tracing::info!(?length, "pauses just before it writes");
            injector.pause(length).await;
        }
        if let (Some(HolderFault::Partition), Some(injector)) = (fault, &self.injector) {
            tracing::info!("is cut off with its write in flight");
            injector.isolate(self.index).await;
        }
        match self.counter.write(value + 1, token, operation_id).await? {
            CounterReply::Value(_) => Ok(AttemptOutcome::Done),
            CounterReply::Fenced => Ok(self.count_rejection()),
        }
    }

    fn count_rejection(&mut self) -> AttemptOutcome {
        self.tally.fenced_rejections += 1;
        AttemptOutcome::Retry
    }

    /// Simulates work by yielding to the other workers a few times.
    async fn simulate_work(&mut self) {
        yield_times(self.rng.u32(1..=4)).await;
    }
}

async fn yield_times(yields: u32) {
    for _ in 0..yields {
        tokio::task::yield_now().await;
    }
}
