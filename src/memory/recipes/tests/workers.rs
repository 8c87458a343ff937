//! Workers, failed and cancelled tasks, and reservations that are tied to claims, in virtual time.

use std::assert_matches;
use std::future::pending;

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::super::{ClaimedTask, Results, WorkerError};
use super::waiting::{SECOND, memory};
use super::*;

pub(super) async fn queue_and_budget(store: &Arc<FaultyStore>, limit: u64) -> (TaskQueue, Budget) {
    let memory = memory(store);
    let budget = Budget::new(memory.clone(), "tokens");
    budget.open(limit).await.unwrap();
    (TaskQueue::new(memory, "q"), budget)
}

pub(super) async fn spent_and_reserved(budget: &Budget) -> (u64, u64) {
    let account = budget.account().await.unwrap();
    (account.spent, account.reserved())
}

async fn echo(task: ClaimedTask) -> Result<Results, String> {
    task.spend(7);
    sleep(SECOND * 100).await;
    match &task.claim.payload[..] {
        b"poison" => Err("é".repeat(1000)),
        payload => Ok(Results::new().set(&task.claim.task, payload)),
    }
}

async fn hang(_: ClaimedTask) -> Result<Results, String> {
    pending().await
}

#[tokio::test(start_paused = true)]
async fn workers_drain_a_queue_and_keep_the_error_of_a_dead_task() {
    let store = FaultyStore::new();
    let (queue, budget) = queue_and_budget(&store, 1000).await;
    for task in ["a", "b", "c", "d", "poison"] {
        queue.clone().max_attempts(3).add(task, task.as_bytes()).await.unwrap();
    }
    let workers = ["one", "two"].map(|name| tokio::spawn(queue.worker(name).budget(&budget, 10).run(echo)));
    let completed = join_all(workers).await.into_iter().map(|worker| worker.unwrap().unwrap());
    assert_eq!((completed.sum::<u64>(), queue.completed_tasks().await.unwrap()), (4, 4));
    assert_eq!(queue.memory.get("d").await.unwrap().unwrap(), b"d");
    let dead = queue.dead_tasks(None, 9).await.unwrap().tasks;
    assert_eq!((dead.len(), dead[0].attempts, dead[0].error.clone()), (1, 3, Some("é".repeat(500))));
    assert_eq!(spent_and_reserved(&budget).await, (7 * 7, 0));
}

#[tokio::test(start_paused = true)]
async fn a_worker_keeps_its_claim_while_each_request_takes_a_tenth_of_the_ttl() {
    let store = FaultyStore::new();
    let (queue, budget) = queue_and_budget(&store, 1000).await;
    queue.clone().max_attempts(1).add("t", b"").await.unwrap();
    store.delay_ms.store(3_000, Relaxed);
    let completed = queue.worker("w").ttl(SECOND * 30).budget(&budget, 10).run(echo).await.unwrap();
    assert_eq!(completed, 1);
    assert_eq!(spent_and_reserved(&budget).await, (7, 0));
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_uses_no_attempt() {
    let (queue, budget) = queue_and_budget(&FaultyStore::new(), 25).await;
    queue.clone().max_attempts(1).add("t", b"").await.unwrap();
    // The third worker is stopped while it waits for the budget.
    for _ in 0..3 {
        let worker = queue.worker("w").budget(&budget, 10).stop_on(sleep(SECOND * 500));
        assert_eq!(worker.run(hang).await.unwrap(), 0);
        assert_eq!(queue.list_open(None, 1).await.unwrap().tasks[0].claims, 0);
    }
    assert_eq!(spent_and_reserved(&budget).await, (20, 0));
    let claim = queue.claim("w", SECOND).await.unwrap().unwrap();
    sleep(SECOND * 2).await;
    let dead = queue.dead_tasks(None, 1).await.unwrap().tasks;
    assert_eq!((claim.number, dead[0].attempts), (4, 1));
    assert_eq!(dead[0].error.as_deref(), Some("the claim of w expired"));
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_at_any_moment_charges_only_a_function_that_has_begun() {
    let mut charges = Vec::new();
    for millis in 0..30 {
        let (queue, budget) = queue_and_budget(&FaultyStore::new(), 10).await;
        queue.add("t", b"").await.unwrap();
        let mut has_begun = false;
        let worker = queue.worker("w").budget(&budget, 10).stop_on(sleep(Duration::from_millis(millis)));
        let function = |task| {
            has_begun = true;
            hang(task)
        };
        worker.run(function).await.unwrap();
        let charge = if has_begun { 10 } else { 0 };
        assert_eq!(spent_and_reserved(&budget).await, (charge, 0), "after {millis} ms");
        charges.push(charge);
    }
    assert!(charges.contains(&0) && charges.contains(&10), "{charges:?}");
}

#[tokio::test(start_paused = true)]
async fn a_worker_outlasts_an_outage_but_not_a_missing_budget() {
    let store = FaultyStore::new();
    let (queue, _) = queue_and_budget(&store, 0).await;
    queue.clone().max_attempts(1).add("t", b"").await.unwrap();
    let missing = Budget::new(queue.memory.clone(), "missing");
    let ended = queue.worker("w").budget(&missing, 1).run(echo).await;
    assert_matches!(ended, Err(WorkerError::Budget(BudgetError::NotOpen)));
    store.inject(Some(Fault::CrashAt(0)));
    let recover = sleep(SECOND * 300).map(|()| store.inject(None));
    assert_eq!(tokio::join!(queue.worker("w").run(echo), recover).0.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_task_refuses_its_result_even_after_it_is_added_again() {
    for transactions in [true, false] {
        let queue = TaskQueue::new(FaultyStore::new().memory(transactions), "q");
        queue.add("t", b"old").await.unwrap();
        let late = queue.claim("slow", HOUR).await.unwrap().unwrap();
        assert!(queue.cancel("t").await.unwrap() && !queue.cancel("t").await.unwrap());
        assert_eq!(queue.open_tasks().await.unwrap(), 0);
        assert_matches!(queue.complete(&late).await, Err(TaskError::Stale { .. }));
        assert!(queue.add("t", b"new").await.unwrap());
        let claim = queue.claim("next", HOUR).await.unwrap().unwrap();
        assert_matches!(queue.complete(&late).await, Err(TaskError::Stale { .. }));
        queue.complete(&claim).await.unwrap();
        assert!(!queue.cancel("t").await.unwrap(), "it is completed");
    }
}

#[tokio::test(start_paused = true)]
async fn a_tied_reservation_is_charged_when_its_claim_ends_and_never_by_age() {
    let (queue, budget) = queue_and_budget(&FaultyStore::new(), 1000).await;
    let mut reservations = Vec::new();
    for (task, max_attempts, amount) in [("superseded", 9, 1), ("cancelled@1:/", 9, 10), ("dead", 1, 100)] {
        queue.clone().max_attempts(max_attempts).add(task, b"").await.unwrap();
        let claim = queue.claim("w", SECOND).await.unwrap().unwrap();
        reservations.push(budget.for_claim(&queue, &claim).reserve(amount).await.unwrap());
    }
    assert_eq!(spent_and_reserved(&budget).await, (0, 111));
    sleep(HOUR * 100).await;
    assert_eq!(budget.settle_abandoned(Duration::ZERO).await.unwrap(), 0);
    assert_eq!(spent_and_reserved(&budget).await, (100, 11));
    queue.cancel("cancelled@1:/").await.unwrap();
    assert_eq!(spent_and_reserved(&budget).await, (110, 1));
    queue.claim("next", HOUR).await.unwrap().unwrap();
    assert_eq!(spent_and_reserved(&budget).await, (111, 0));
    assert_matches!(budget.settle(&reservations[0], 0).await, Err(BudgetError::Settled));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_reservation_is_refunded_and_a_dropped_settlement_is_charged() {
    let (_, budget) = queue_and_budget(&FaultyStore::new(), 1000).await;
    for millis in 0..5 {
        let limit = Duration::from_millis(millis);
        let reservation = match timeout(limit, budget.reserve(100)).await {
            Ok(delivered) => delivered.unwrap(),
            Err(_) => budget.reserve(100).await.unwrap(),
        };
        let _ = timeout(limit, budget.settle(&reservation, 3)).await;
        sleep(SECOND).await;
        assert_eq!(spent_and_reserved(&budget).await, (3 * (millis + 1), 0));
    }
}

async fn requests_of_a_claim(store: &FaultyStore, queue: &TaskQueue) -> (Option<String>, usize) {
    store.inject(None);
    let claim = queue.claim("w", HOUR).await.unwrap();
    (claim.map(|claim| claim.task), store.requests.load(Relaxed))
}

#[tokio::test(start_paused = true)]
async fn a_claim_does_not_scan_the_tasks_that_are_backing_off() {
    let store = FaultyStore::new();
    let queue = TaskQueue::new(memory(&store), "q");
    for task in 0..20 {
        queue.add(&task.to_string(), b"").await.unwrap();
    }
    for _ in 0..20 * 6 {
        queue.back_off(&queue.claim("w", HOUR).await.unwrap().unwrap()).await.unwrap();
    }
    let waiting = queue.clone().respect_backoff();
    assert_eq!(requests_of_a_claim(&store, &waiting).await, (None, 1));
    for task in 0..20 {
        queue.add_after(&format!("delayed-{task}"), b"", SECOND * 10).await.unwrap();
    }
    let early = queue.claim("w", HOUR).await.unwrap().expect("a claim without a wait ignores backoffs");
    assert!(!early.task.starts_with("delayed"));
}

#[tokio::test(start_paused = true)]
async fn the_backoffs_of_0_5_0_are_passed_over() {
    let store = FaultyStore::new();
    let queue = TaskQueue::new(memory(&store), "q").respect_backoff();
    let keys: Vec<_> =
        (0..3000).map(|task| format!("{RESERVED}tasks/1:q/due.{:016x}.3d.1.0/{task}", 0)).collect();
    let entries: Vec<_> = keys.iter().map(|key| Put::set(key, b"")).collect();
    store.commit(&entries, Operation(1)).await.unwrap();
    for task in ["first", "second"] {
        queue.add(task, b"").await.unwrap();
    }
    for task in ["first", "second"] {
        assert_eq!(requests_of_a_claim(&store, &queue).await.0.as_deref(), Some(task));
    }
}
