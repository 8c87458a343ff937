//! A worker outlasts a bad task, a hung call and an outage of the model, in virtual time.

use std::assert_matches;
use std::future::{pending, ready};

use tokio::time::sleep;

use super::super::{ClaimedTask, Results, TaskState, Worker};
use super::waiting::SECOND;
use super::workers::{queue_and_budget, spent_and_reserved};
use super::*;

type Returned = Result<Results, &'static str>;

async fn status(queue: &TaskQueue, task: &str) -> (TaskState, u32, String) {
    let status = queue.status(task).await.unwrap().unwrap();
    (status.state, status.attempts, status.error.unwrap_or_default())
}

async fn add(queue: &TaskQueue, tasks: &str, max_attempts: u32) {
    for task in tasks.split(' ') {
        queue.clone().max_attempts(max_attempts).add(task, b"").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_the_model_does_not_drain_the_budget() {
    let (queue, budget) = queue_and_budget(&FaultyStore::new(), 10_000).await;
    add(&queue, "a b c d e f g h i j", 10).await;
    let recovery = queue.memory.clock.now() + SECOND * 3;
    let call_model = |task: ClaimedTask| {
        if queue.memory.clock.now() < recovery {
            return ready(Err("the model is unreachable"));
        }
        task.spend(400);
        ready(Ok(Results::new()))
    };
    let worker = queue.worker("w").budget(&budget, 1_000).stop_on(sleep(HOUR));
    assert_eq!(worker.run(call_model).await.unwrap(), 10);
    assert_eq!(spent_and_reserved(&budget).await, (3 * 1_000 + 10 * 400, 0));
}

/// Runs a worker with a budget, and returns the whole seconds from its start to its last run of the function.
async fn seconds_to_last_run<F: Future<Output = Returned>>(
    queue: &TaskQueue,
    worker: Worker,
    mut work: impl FnMut(ClaimedTask) -> F,
) -> u64 {
    let start = queue.memory.clock.now();
    let mut last = start;
    let timed = |task| {
        last = queue.memory.clock.now();
        work(task)
    };
    worker.run(timed).await.unwrap();
    last.since(start).as_secs()
}

#[tokio::test(start_paused = true)]
async fn tasks_that_always_fail_do_not_delay_a_new_one() {
    for concurrency in [1, 4] {
        let (queue, budget) = queue_and_budget(&FaultyStore::new(), 1_000_000).await;
        for number in 0..10 {
            add(&queue, &format!("bad-{number} good-{number}"), 1_000).await;
        }
        add(&queue, "last-1 last-2 last-3 last-4", 1).await;
        let work = async |task: ClaimedTask| {
            sleep(SECOND / 10).await;
            if task.claim.task.starts_with("bad") { Err("cannot parse") } else { Ok(Results::new()) }
        };
        let worker = queue.worker("w").budget(&budget, 1).concurrency(concurrency).forever();
        let add_later = async {
            sleep(SECOND * 600).await;
            add(&queue, "new", 1).await;
            sleep(SECOND * 3).await;
            status(&queue, "new").await.0
        };
        let (_, state) = tokio::join!(worker.stop_on(sleep(SECOND * 610)).run(work), add_later);
        assert_eq!(state, TaskState::Completed, "concurrency {concurrency}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_that_costs_nothing_causes_pauses_up_to_the_maximum() {
    for (max_pause, seconds) in
        [(None, 1 + 2 + 4 + 8), (Some(SECOND * 3), 1 + 2 + 3 + 3), (Some(Duration::ZERO), 0)]
    {
        let (queue, budget) = queue_and_budget(&FaultyStore::new(), 1_000).await;
        add(&queue, "a b c d e f", 1).await;
        let mut worker = queue.worker("w").budget(&budget, 1);
        if let Some(max_pause) = max_pause {
            worker = worker.max_pause(max_pause);
        }
        let work = |task: ClaimedTask| {
            task.spend(0);
            ready(Err("the model is unreachable"))
        };
        assert_eq!(seconds_to_last_run(&queue, worker, work).await, seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn a_permanent_failure_causes_no_pause() {
    for calls_queue in [false, true] {
        let (queue, budget) = queue_and_budget(&FaultyStore::new(), 1_000).await;
        add(&queue, "a b c d", 3).await;
        let work = async |task: ClaimedTask| {
            task.spend(0);
            if !calls_queue {
                return Ok(Results::failed_permanently("cannot parse"));
            }
            queue.fail_permanently(&task.claim, "cannot parse").await.unwrap();
            Ok(Results::new())
        };
        assert_eq!(seconds_to_last_run(&queue, queue.worker("w").budget(&budget, 100), work).await, 0);
        assert_eq!(status(&queue, "d").await, (TaskState::Dead, 1, "cannot parse".to_owned()));
        assert_eq!(spent_and_reserved(&budget).await, (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_after_the_shutdown_uses_no_attempt() {
    async fn work(task: ClaimedTask) -> Returned {
        task.spend(7);
        sleep(SECOND * if task.claim.task == "early" { 5 } else { 11 }).await;
        match task.claim.task.as_str() {
            "panics" => panic!("the command was killed"),
            "hangs" => pending().await,
            "permanent" => Ok(Results::failed_permanently("the command was killed")),
            _ => Err("the command was killed"),
        }
    }
    let (queue, budget) = queue_and_budget(&FaultyStore::new(), 1_000).await;
    add(&queue, "early fails panics hangs permanent", 1).await;
    let worker = queue.worker("w").budget(&budget, 100).concurrency(5).max_hold(SECOND * 20);
    assert_eq!(worker.stop_on(sleep(SECOND * 10)).grace(HOUR).run(work).await.unwrap(), 0);
    assert_eq!(status(&queue, "early").await.0, TaskState::Dead);
    for task in ["fails", "panics", "hangs", "permanent"] {
        assert_eq!(status(&queue, task).await, (TaskState::Waiting, 0, String::new()), "{task}");
    }
    assert_eq!(spent_and_reserved(&budget).await, (4 * 7 + 100, 0));
}

#[tokio::test(start_paused = true)]
async fn a_failure_waits_briefly_for_the_runtime_to_report_a_signal() {
    for (signal_at, state) in [(SECOND / 20, TaskState::Waiting), (SECOND / 5, TaskState::Dead)] {
        let (queue, _) = queue_and_budget(&FaultyStore::new(), 0).await;
        add(&queue, "t", 1).await;
        let work = |_| ready(Returned::Err("the command was killed"));
        queue.worker("w").stop_on(sleep(signal_at)).run(work).await.unwrap();
        assert_eq!(status(&queue, "t").await.0, state);
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_and_a_hung_call_fail_only_their_tasks() {
    async fn work(task: ClaimedTask) -> Returned {
        task.spend(1);
        match task.claim.task.as_str() {
            "panics" => panic!("attempt {}", task.attempt),
            "hangs" => pending().await,
            _ => Ok(Results::new()),
        }
    }
    let (queue, budget) = queue_and_budget(&FaultyStore::new(), 1_000).await;
    add(&queue, "panics hangs good", 2).await;
    let worker = queue.worker("w").budget(&budget, 100).max_hold(SECOND * 90);
    assert_eq!(worker.run(work).await.unwrap(), 1);
    let panicked = "the function panicked: attempt 2".to_owned();
    assert_eq!(status(&queue, "panics").await, (TaskState::Dead, 2, panicked));
    let hung = "the function did not return within max_hold (90s)".to_owned();
    assert_eq!(status(&queue, "hangs").await, (TaskState::Dead, 2, hung));
    assert_eq!(spent_and_reserved(&budget).await, (2 + 2 * 100 + 1, 0));
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_the_budget_does_not_count_toward_the_maximum_hold() {
    let (queue, budget) = queue_and_budget(&FaultyStore::new(), 0).await;
    add(&queue, "t", 1).await;
    let worker = queue.worker("w").budget(&budget, 10).max_hold(SECOND);
    let raise = async {
        sleep(HOUR).await;
        budget.open(10).await.unwrap();
    };
    let (completed, ()) = tokio::join!(worker.run(|_| ready(Returned::Ok(Results::new()))), raise);
    assert_eq!(completed.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn concurrent_tasks_may_finish_in_the_grace_period() {
    async fn work(task: ClaimedTask) -> Returned {
        sleep(if task.claim.task == "slow" { HOUR } else { SECOND * 20 }).await;
        Ok(Results::new())
    }
    let (queue, _) = queue_and_budget(&FaultyStore::new(), 0).await;
    add(&queue, "slow a b next", 1).await;
    let worker = queue.worker("w").concurrency(3).stop_on(sleep(SECOND * 10)).grace(SECOND * 30);
    assert_eq!(tokio::spawn(worker.run(work)).await.unwrap().unwrap(), 2);
    for task in ["slow", "next"] {
        assert_eq!(status(&queue, task).await, (TaskState::Waiting, 0, String::new()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_postponed_task_waits_and_uses_no_attempt() {
    for delay in [SECOND * 30, Duration::ZERO] {
        let (queue, _) = queue_and_budget(&FaultyStore::new(), 0).await;
        add(&queue, "t", 1).await;
        let mut runs = Vec::new();
        let work = |task: ClaimedTask| {
            runs.push((task.attempt, queue.memory.clock.now()));
            ready(Returned::Ok(if runs.len() == 1 { Results::postponed(delay) } else { Results::new() }))
        };
        assert_eq!(queue.worker("w").run(work).await.unwrap(), 1);
        assert_matches!(runs[..], [(1, first), (1, second)] if second.since(first) >= delay.max(SECOND),
            "{runs:?}");
        assert_eq!(status(&queue, "t").await, (TaskState::Completed, 1, String::new()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_result_that_would_replace_a_budget_makes_its_task_dead() {
    let (queue, budget) = queue_and_budget(&FaultyStore::new(), 1_000).await;
    add(&queue, "t", 3).await;
    let work = |_| ready(Returned::Ok(Results::new().set("summary", "Sales rose.").set("tokens", "400")));
    assert_eq!(queue.worker("w").run(work).await.unwrap(), 0);
    let (state, attempts, error) = status(&queue, "t").await;
    assert!(state == TaskState::Dead && attempts == 1 && error.contains("is a budget"), "{error}");
    assert_eq!(budget.account().await.unwrap().limit, 1_000);
    assert_eq!(queue.memory.get("summary").await.unwrap(), None);
}
