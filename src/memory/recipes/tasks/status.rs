//! The state of one task.

use std::fmt;
use std::time::SystemTime;

use super::record::Index;
use super::{OpenTask, TaskError, TaskQueue};

/// Where a task stands in its queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum TaskState {
    /// It is free, or [backing off](TaskQueue::back_off).
    Waiting,
    /// It was added or given back with a delay that has not passed.
    Delayed,
    /// Its latest claim is in force.
    Claimed,
    /// It is done, and not yet purged.
    Completed,
    /// It has used up its attempts, or has failed permanently.
    Dead,
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Waiting => "waiting",
            Self::Delayed => "delayed",
            Self::Claimed => "claimed",
            Self::Completed => "completed",
            Self::Dead => "dead",
        })
    }
}

impl OpenTask {
    /// Whether it is claimed, delayed or waiting.
    pub const fn state(&self) -> TaskState {
        match (self.claimed, self.delayed_until) {
            (true, _) => TaskState::Claimed,
            (false, Some(_)) => TaskState::Delayed,
            (false, None) => TaskState::Waiting,
        }
    }
}

/// What [`TaskQueue::status`] reports.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TaskStatus {
    /// Where the task stands.
    pub state: TaskState,
    /// How often it was claimed, apart from [interrupted](TaskQueue::interrupt) and postponed claims.
    pub attempts: u32,
    /// Why its latest failed attempt failed, if that is known. A completed task has none.
    pub error: Option<String>,
    /// When it entered this state. Releases before 0.7.0 did not record that for an open task.
    pub since: Option<SystemTime>,
}

impl TaskQueue {
    /// A task's state, attempts and last error. `None` if it was never added, or was cancelled or purged.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn status(&self, task: impl AsRef<str>) -> Result<Option<TaskStatus>, TaskError> {
        let task = task.as_ref();
        self.prepare().await?;
        let (Some(record), _) = self.load(task).await? else { return Ok(None) };
        let now = self.now();
        let ended = if record.index == Index::Done { TaskState::Completed } else { TaskState::Dead };
        Ok(Some(TaskStatus {
            attempts: record.attempts(),
            error: record.last_error(now),
            since: record.since(now),
            state: OpenTask::of(task, record, now).map_or(ended, |open| open.state()),
        }))
    }

    /// Waits until a task is completed or dead, and returns its status. Returns `None` at once, like
    /// [`status`](Self::status), if there is no such task. It pauses like [`SharedMemory::wait`](crate::memory::SharedMemory::wait).
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn ended(&self, task: impl AsRef<str>) -> Result<Option<TaskStatus>, TaskError> {
        let task = task.as_ref();
        let begun = self.memory.clock.now();
        loop {
            let Some(status) = self.status(task).await? else { return Ok(None) };
            if matches!(status.state, TaskState::Completed | TaskState::Dead) {
                return Ok(Some(status));
            }
            self.memory.pause_in_wait(begun).await;
        }
    }
}
