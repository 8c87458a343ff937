//! Inspects, cancels, migrates and repairs tasks.

use std::sync::Arc;

use redfence::memory::recipes::{TaskError, TaskQueue, TaskStatus, repair_queues};
use redfence::memory::{SharedMemory, Store, StoreError, UpdateError};
use serde_json::json;

use super::print;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output;

pub(super) async fn migrate(
    global: &GlobalArgs,
    store: &Arc<dyn Store>,
    name: &str,
    prefix: &str,
) -> Result<(), Failure> {
    let queue = TaskQueue::new(SharedMemory::shared(Arc::clone(store)), name);
    let failed =
        |error| failure(error, "some tasks may have been migrated; repeat the command for the others");
    let tasks = output::with_wait_notice("migrating the tasks", queue.migrate_old_tasks(prefix))
        .await
        .map_err(failed)?;
    let fields = json!({ "queue": name, "tasks": tasks });
    print::result(global, "migrate-queue", fields, &format!("tasks migrated: {tasks}"))
}

pub(super) async fn status(
    global: &GlobalArgs,
    store: &Arc<dyn Store>,
    name: &str,
    task: &str,
) -> Result<(), Failure> {
    let queue = TaskQueue::new(SharedMemory::shared(Arc::clone(store)), name);
    let status = queue.status(task).await.map_err(|error| failure(error, "repeat the command"))?;
    let Some(TaskStatus { state, attempts, error, .. }) = status else {
        return Err(Failure::new(Exit::Mismatch, format!("queue {name:?} has no task {task:?}")));
    };
    let last_error = error.as_ref().map(|error| format!("\nlast error: {}", output::escaped(error)));
    let message = format!("state: {state}\nattempts: {attempts}{}", last_error.unwrap_or_default());
    let state = state.to_string();
    let fields = json!({ "queue": name, "task": task, "state": state, "attempts": attempts, "error": error });
    print::result(global, "task-status", fields, &message)
}

pub(super) async fn cancel(
    global: &GlobalArgs,
    store: &Arc<dyn Store>,
    name: &str,
    task: &str,
) -> Result<(), Failure> {
    let queue = TaskQueue::new(SharedMemory::shared(Arc::clone(store)), name);
    if !queue.cancel(task).await.map_err(|error| failure(error, "repeat the command"))? {
        return Err(Failure::new(
            Exit::Mismatch,
            format!("queue {name:?} has no open or dead task {task:?}"),
        ));
    }
    print::result(
        global,
        "cancel-task",
        json!({ "queue": name, "task": task }),
        &format!("cancelled {task:?}"),
    )
}

/// `next` is the advice, unless the input is at fault.
fn failure(error: TaskError, next: &'static str) -> Failure {
    let exit = match &error {
        TaskError::Memory(cause) => match **cause {
            UpdateError::Store(StoreError::Key { .. }) => return Failure::new(Exit::Usage, error),
            UpdateError::Store(ref cause) if !cause.is_retryable() => Exit::Configuration,
            _ => Exit::OutcomeUnknown,
        },
        _ => Exit::Configuration,
    };
    Failure::new(exit, error).next(next)
}

/// Repairs all queues and returns the lost tasks.
pub(super) async fn repair(store: &Arc<dyn Store>) -> Result<Vec<serde_json::Value>, Failure> {
    let memory = SharedMemory::shared(Arc::clone(store));
    let lost = output::with_wait_notice("checking the task queues", repair_queues(&memory)).await;
    let lost = lost.map_err(|error| {
        Failure::new(Exit::OutcomeUnknown, error).next("run redfence memory repair-queues")
    })?;
    for (queue, task) in &lost {
        output::note!("forgot the lost task {task:?} of queue {queue:?}");
    }
    Ok(lost.iter().map(|(queue, task)| json!({ "queue": queue, "task": task })).collect())
}
