//! Workers take tasks from one queue. One worker sleeps for longer than its claim on a task lasts.
//! Another worker does the task, and the queue rejects the sleeper's result.
//!
//! `cargo run --example task_queue` needs no server.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use redfence::memory::recipes::{TaskError, TaskQueue};
use redfence::memory::{InProcessStore, Put, SharedMemory};
use tokio::task::JoinSet;

const TASKS: usize = 20;
/// How long a claim lasts. Make it longer than a task takes, but not much: the task of a worker
/// that dies is blocked for this time.
const CLAIM_DURATION: Duration = Duration::from_millis(500);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let queue = TaskQueue::new(SharedMemory::new(InProcessStore::default()), "ingest");
    for task in 0..TASKS {
        queue.add(&format!("page-{task:02}"), b"https://example.org/page").await?;
    }
    let sleeper = queue.claim("sleeper", CLAIM_DURATION).await?.ok_or("no task")?;
    println!("the sleeper claims {} and falls asleep", sleeper.task);

    let mut workers = JoinSet::new();
    for worker in 1..=3 {
        workers.spawn(work(queue.clone().wait(CLAIM_DURATION), format!("worker-{worker}")));
    }
    let mut done = BTreeMap::new();
    for tasks in workers.join_all().await {
        for (task, worker) in tasks? {
            assert!(done.insert(task, worker).is_none(), "a task was done twice");
        }
    }
    println!("{} of {TASKS} tasks are done, each once", done.len());
    assert_eq!(done.len(), TASKS);
    println!("{} did the task of the sleeper", done[&sleeper.task]);
    match queue.complete_with(&sleeper, &[Put::set(&sleeper.task, b"a late summary")]).await {
        Err(TaskError::Stale { task, number }) => {
            println!("the sleeper wakes and completes {task}: rejected, claim {number} has ended")
        }
        other => panic!("the late result was not rejected: {other:?}"),
    }
    Ok(())
}

/// Works until no task is left. Returns each completed task with the name of the worker.
async fn work(queue: TaskQueue, name: String) -> Result<Vec<(String, String)>, TaskError> {
    let mut done = Vec::new();
    while queue.open_tasks().await? > 0 {
        let Some(claim) = queue.claim(&name, CLAIM_DURATION).await? else {
            // Other workers have claimed the rest. One of them may be dead, so ask again.
            continue;
        };
        tokio::time::sleep(Duration::from_millis(10)).await;
        // The result is written only if the task is completed.
        match queue.complete_with(&claim, &[Put::set(&claim.task, b"a summary")]).await {
            Ok(()) => done.push((claim.task, name.clone())),
            Err(TaskError::Stale { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

#[test]
fn each_task_is_done_once() -> Result<(), Box<dyn Error>> {
    main()
}
