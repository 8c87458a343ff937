//! Whether updates and tasks are as fast on a store that has just taken many writes as on a new one.

use std::time::Duration;

use futures_util::future::join_all;
use redfence::memory::recipes::TaskQueue;
use redfence::memory::{Change, SharedMemory};

use super::recipes::{StoreKind, row, start, timed};

const WRITES: usize = 100_000;
const WRITERS: usize = 50;
const CALLS_PER_ROUND: usize = 100;

#[derive(Clone, Copy)]
pub(crate) enum Call {
    Update,
    /// Adding, claiming and completing one task.
    Task,
}

pub(crate) fn report(call: Call, rounds: usize, kinds: &[StoreKind]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    println!("\nOn a store that has taken {WRITES} writes:\n");
    println!("| store | call | new | used | ratio |\n|---|---|---|---|---|");
    for &kind in kinds {
        runtime.block_on(compare(call, rounds, kind));
    }
}

async fn compare(call: Call, rounds: usize, kind: StoreKind) {
    let (new, _new_server) = start(kind).await;
    let (used, _used_server) = start(kind).await;
    join_all((0..WRITERS).map(|writer| write_share(&used, writer))).await;
    let mut times = [Vec::new(), Vec::new()];
    for number in 0..rounds * CALLS_PER_ROUND {
        for (memory, times) in [&new, &used].into_iter().zip(&mut times) {
            timed(times, call.run(memory, number)).await;
        }
    }
    row(kind, call.name(), times);
}

/// These are real commits, so that the store remembers each operation with its time. A key keeps only its latest
/// 1,024, so each writer has several keys.
async fn write_share(memory: &SharedMemory, writer: usize) {
    for number in 0..WRITES / WRITERS {
        let key = format!("facts/{writer}/{}", number % 100);
        memory.store().write(&key, Change::set(b"1")).await.expect("an answer");
    }
}

impl Call {
    const fn name(self) -> &'static str {
        match self {
            Self::Update => "update",
            Self::Task => "add, claim and complete",
        }
    }

    async fn run(self, memory: &SharedMemory, number: usize) {
        match self {
            Self::Update => {
                let counter = memory.json::<usize>("count");
                counter.update(|count| count.unwrap_or(0) + 1).await.expect("an answer");
            }
            Self::Task => {
                let queue = TaskQueue::new(memory.clone(), "jobs");
                queue.add(&number.to_string(), b"work").await.expect("a task");
                let claim = queue.claim("worker", Duration::from_hours(1)).await.expect("an answer");
                queue.complete(&claim.expect("a task")).await.expect("a current claim");
            }
        }
    }
}
