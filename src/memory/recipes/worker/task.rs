//! What a worker's function receives and returns.

use std::sync::Arc;
use std::time::Duration;

use super::super::tasks::Claim;
use crate::memory::{Put, SharedMemory};
use crate::sync::Mutex;

/// The task that a [`Worker`](super::Worker) passes to its function.
#[derive(Debug)]
#[non_exhaustive]
pub struct ClaimedTask {
    /// The task's name and payload, and the claim's number.
    pub claim: Claim,
    /// Which attempt of the task this is, from 1.
    pub attempt: u32,
    /// The queue's memory, [fenced](super::super::TaskQueue::fenced) by the claim.
    pub memory: SharedMemory,
    pub(super) cost: StatedCost,
}

impl ClaimedTask {
    /// States a cost. The worker's [budget](super::Worker::budget) is charged the sum of these, even beyond the
    /// reservation. A run that states none is charged the whole reservation.
    pub fn spend(&self, amount: u64) {
        let mut cost = self.cost.0.lock();
        *cost = Some(cost.unwrap_or(0).saturating_add(amount));
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct StatedCost(Arc<Mutex<Option<u64>>>);

impl StatedCost {
    pub(super) fn get(&self) -> Option<u64> {
        *self.0.lock()
    }
}

/// The values that are written in the transaction that completes a task. Their keys are those of shared memory, so
/// put the task's name into them.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Results {
    values: Vec<TaskResult>,
    pub(super) ending: Ending,
}

/// How the worker ends the claim.
#[derive(Clone, Debug, Default)]
pub(super) enum Ending {
    #[default]
    Complete,
    Postpone(Duration),
    FailPermanently(String),
}

#[derive(Clone, Debug)]
struct TaskResult {
    key: String,
    value: Vec<u8>,
    expected: Option<u64>,
}

impl Results {
    /// No values.
    pub fn new() -> Self {
        Self::default()
    }

    /// Instead of completing the task, [gives it back](super::super::TaskQueue::postpone) for `delay` without using an
    /// attempt, as after a rate limit. No value is written.
    pub fn postponed(delay: Duration) -> Self {
        Self { ending: Ending::Postpone(delay), ..Self::default() }
    }

    /// Instead of completing the task, [makes it dead](super::super::TaskQueue::fail_permanently), because no further
    /// attempt can succeed. No value is written, and the worker does not pause.
    pub fn failed_permanently(error: impl Into<String>) -> Self {
        Self { ending: Ending::FailPermanently(error.into()), ..Self::default() }
    }

    /// Adds a value. If the task's [memory](ClaimedTask::memory) has read the key and that has changed since, the
    /// attempt fails. Otherwise the value replaces any other.
    pub fn set(mut self, key: impl Into<String>, value: impl Into<Vec<u8>>) -> Self {
        self.values.push(TaskResult { key: key.into(), value: value.into(), expected: None });
        self
    }

    /// Adds a value that was computed from this version of its key. If the key has changed, the attempt fails.
    pub fn set_expecting(mut self, key: impl Into<String>, value: impl Into<Vec<u8>>, version: u64) -> Self {
        self.values.push(TaskResult { key: key.into(), value: value.into(), expected: Some(version) });
        self
    }

    pub(super) fn puts(&self) -> Vec<Put<'_>> {
        self.values.iter().map(TaskResult::put).collect()
    }

    /// The keys for which no version is given.
    pub(super) fn replaced_keys(&self) -> Vec<String> {
        self.values
            .iter()
            .filter(|result| result.expected.is_none())
            .map(|result| result.key.clone())
            .collect()
    }
}

impl TaskResult {
    fn put(&self) -> Put<'_> {
        let put = Put::set(&self.key, &self.value);
        self.expected.map_or(put, |version| put.expecting(version).keeping().yielding())
    }
}
