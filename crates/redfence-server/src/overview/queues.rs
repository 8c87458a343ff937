//! The state of one task queue.

use std::collections::HashSet;
use std::time::SystemTime;

use redfence::memory::SharedMemory;
use redfence::memory::recipes::{self, DeadTask, OpenTask, TaskError, TaskQueue};

use super::report::{QueueState, TaskState};

/// The most claims of one queue that are read and counted.
const MAX_CLAIMS: usize = 10_000;

/// `None` unless `filter` occurs in the name of the queue, or in the name or the holder of a claimed task.
pub(super) async fn queue_state(
    memory: &SharedMemory,
    name: String,
    (filter, limit): (&str, usize),
    now: SystemTime,
) -> Result<Option<QueueState>, TaskError> {
    let queue = TaskQueue::new(memory.clone(), &name);
    let mut claims = queue.list_claimed(MAX_CLAIMS).await?;
    let claimed = claims.len();
    let is_selected = name.contains(filter);
    let is_held_by = |task: &OpenTask| task.holder.as_ref().is_some_and(|holder| holder.contains(filter));
    claims.retain(|task| is_selected || task.task.contains(filter) || is_held_by(task));
    if !is_selected && claims.is_empty() {
        return Ok(None);
    }
    let counts = queue.counts().await?;
    let dead_tasks = if is_selected { queue.dead_tasks(None, limit).await?.tasks } else { Vec::new() };
    let claimed_names: HashSet<_> = claims.iter().map(|task| task.task.clone()).collect();
    let waiting_tasks = match is_selected && counts.open > claimed {
        true => queue.list_unclaimed(limit, |task| !claimed_names.contains(task)).await?,
        false => Vec::new(),
    };
    Ok(Some(QueueState {
        name,
        open: counts.open,
        dead: counts.dead,
        claimed,
        completed: queue.completed_tasks().await?,
        matching_claims: claims.len(),
        claims: claims.into_iter().take(limit).map(|task| open_task(task, now)).collect(),
        dead_tasks: dead_tasks.into_iter().map(|task| dead_task(task, now)).collect(),
        waiting_tasks: waiting_tasks.into_iter().map(|task| open_task(task, now)).collect(),
    }))
}

fn open_task(task: OpenTask, now: SystemTime) -> TaskState {
    TaskState {
        state: task.state().to_string(),
        age_ms: task.since.map(|since| millis_between(since, now)),
        ms_left: if task.claimed { task.claimed_until.map(|until| millis_between(now, until)) } else { None },
        agent: if task.claimed { task.holder } else { None },
        task: task.task,
        attempts: task.claims,
        error: task.error,
    }
}

fn dead_task(task: DeadTask, now: SystemTime) -> TaskState {
    TaskState {
        state: recipes::TaskState::Dead.to_string(),
        age_ms: Some(millis_between(task.since, now)),
        ms_left: None,
        agent: None,
        task: task.task,
        attempts: task.attempts,
        error: task.error,
    }
}

fn millis_between(earlier: SystemTime, later: SystemTime) -> u64 {
    later.duration_since(earlier).unwrap_or_default().as_millis() as u64
}
