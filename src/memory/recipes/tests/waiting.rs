//! Waits and backoffs, in virtual time.

use std::assert_matches;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::*;

pub(super) const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct VirtualClock(Instant);

impl Clock for VirtualClock {
    fn now(&self) -> Timestamp {
        Timestamp::ORIGIN + self.0.elapsed()
    }

    fn unix_micros(&self) -> u64 {
        self.now().as_micros()
    }
}

#[expect(clippy::disallowed_methods, reason = "virtual time")]
pub(super) fn memory(store: &Arc<FaultyStore>) -> SharedMemory {
    store.memory(true).clock(Arc::new(VirtualClock(Instant::now())))
}

#[tokio::test(start_paused = true)]
async fn idle_waiters_share_a_poll_and_write_nothing() {
    let store = FaultyStore::new();
    let queue = TaskQueue::new(memory(&store), "q").wait(SECOND * 60);
    let calls: Vec<_> = (0..50_u8).map(|number| queue.idempotent([number])).collect();
    let claims = join_all(calls.iter().map(|call| call.claim("w", HOUR))).await;
    assert!(claims.iter().all(|claim| matches!(claim, Ok(None))));
    assert!(store.requests.load(Relaxed) < 900, "{:?}", store.requests);
    assert_eq!(store.count(RESERVED).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_wait_learns_of_the_claim_that_its_first_copy_makes_meanwhile() {
    let store = FaultyStore::new();
    let queue = &TaskQueue::new(memory(&store), "q");
    let claim = async |key: u8, delay: u32, wait: u32| {
        sleep(SECOND * delay).await;
        queue.clone().wait(SECOND * wait).idempotent([key]).claim("w", HOUR).await.unwrap()
    };
    let add = async {
        sleep(SECOND * 5).await;
        queue.add("task", b"").await.unwrap();
    };
    let (first, other, repeated, ()) = tokio::join!(claim(1, 0, 10), claim(2, 1, 60), claim(1, 2, 10), add);
    assert!(first.is_some() && other.is_none());
    assert_eq!(repeated, first);
}

/// Each waits for 25 s at a time under a new idempotency key, as Python's workers do.
#[tokio::test(start_paused = true)]
async fn twenty_idle_workers_make_at_most_five_requests_a_second() {
    const ROUNDS: u8 = 8;
    let store = FaultyStore::new();
    let queue = &TaskQueue::new(memory(&store), "q").wait(SECOND * 25);
    let worker = |number: u8| async move {
        sleep(SECOND * number.into()).await;
        for round in 0..ROUNDS {
            assert_matches!(queue.idempotent([number, round]).claim("w", HOUR).await, Ok(None));
        }
    };
    join_all((0..20).map(worker)).await;
    let requests = store.requests.load(Relaxed);
    assert!(requests <= 4 * 25 * usize::from(ROUNDS), "{requests}");
}

#[tokio::test(start_paused = true)]
async fn a_wait_finds_the_task_of_another_process_and_can_be_repeated() {
    let store = FaultyStore::new();
    let (queue, other) =
        (TaskQueue::new(memory(&store), "q").wait(Duration::MAX), TaskQueue::new(memory(&store), "q"));
    let add = async {
        sleep(SECOND * 100).await;
        other.add("t", b"").await.unwrap()
    };
    let guard = tokio::join!(queue.acquire("w", SECOND), add).0.unwrap().unwrap();
    assert!(guard.is_held());
    guard.give_back().await.unwrap();
    for _ in 0..2 {
        assert_eq!(queue.idempotent("call").claim("w", HOUR).await.unwrap().unwrap().number, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backoff_doubles_and_only_delays_claims_that_wait() {
    let queue = TaskQueue::new(memory(&FaultyStore::new()), "q");
    queue.add("t", b"").await.unwrap();
    let seconds = async |queue: TaskQueue| {
        let (claim, waited) = queue.claim_timed("w", HOUR).await.unwrap().unwrap();
        queue.back_off(&claim).await.unwrap();
        waited.as_secs_f64().round() as u64
    };
    for expected in [0, 1, 2, 4, 8, 16, 32, 60, 60] {
        assert_eq!(seconds(queue.clone().wait(HOUR)).await, expected);
    }
    assert_eq!(seconds(queue.clone()).await, 0);
    for waiting in [queue.clone().wait(SECOND * 3), queue.respect_backoff()] {
        assert_eq!(waiting.claim("w", HOUR).await.unwrap(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn backoffs_and_delays_hide_neither_a_free_task_nor_a_claim() {
    let queue = TaskQueue::new(memory(&FaultyStore::new()), "q").respect_backoff();
    for number in 0..20 {
        queue.add_after(&format!("later-{number}"), b"", SECOND * 30).await.unwrap();
        queue.add(&number.to_string(), b"").await.unwrap();
        let claim = queue.claim("w", HOUR).await.unwrap().unwrap();
        assert_eq!(queue.list_claimed(1).await.unwrap()[0].task, number.to_string());
        queue.back_off(&claim).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_reservation_waits_for_the_budget() {
    let budget = Budget::new(memory(&FaultyStore::new()), "b");
    budget.open(0).await.unwrap();
    assert_matches!(budget.reserve_within(5, SECOND).await, Err(BudgetError::Exceeded { .. }));
    let raise = async {
        sleep(SECOND * 5).await;
        budget.open(5).await.unwrap();
    };
    assert_eq!(tokio::join!(budget.reserve_within(5, HOUR), raise).0.unwrap().amount(), 5);
    budget.open(10).await.unwrap();
    let call = budget.idempotent("call");
    for _ in 0..2 {
        let reserved = tokio::time::timeout(SECOND, call.reserve_within(5, HOUR)).await;
        assert_eq!(reserved.unwrap().unwrap().amount(), 5);
    }
}

#[tokio::test(start_paused = true)]
#[expect(clippy::disallowed_methods, reason = "virtual time")]
async fn the_waiters_of_a_budget_share_one_poll() {
    let requests_per_waiter = async |waiters: usize| {
        let store = FaultyStore::new();
        let budget = Budget::new(memory(&store), "b");
        budget.open(4).await.unwrap();
        let spend = async |_| {
            let reservation = budget.reserve_within(1, HOUR).await.unwrap();
            sleep(SECOND / 5).await;
            budget.settle(&reservation, 0).await.unwrap();
        };
        let started = Instant::now();
        join_all((0..waiters).map(spend)).await;
        assert!(started.elapsed() < SECOND / 4 * (waiters as u32 / 4), "a settlement wakes the next waiter");
        store.requests.load(Relaxed) / waiters
    };
    for waiters in [40, 400] {
        let requests = requests_per_waiter(waiters).await;
        assert!(requests <= 10, "{requests} requests for each of {waiters}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_sees_the_change_of_another_process_behind_a_larger_one_and_after_the_poller_has_left() {
    let store = FaultyStore::new();
    let budget = Budget::new(memory(&store), "b");
    budget.open(0).await.unwrap();
    let raise = async {
        sleep(SECOND * 5).await;
        Budget::new(memory(&store), "b").open(5).await.unwrap();
    };
    let (first, large, small, ()) = tokio::join!(
        budget.reserve_within(1, SECOND),
        budget.reserve_within(6, SECOND * 9),
        tokio::time::timeout(SECOND * 6, budget.reserve_within(5, HOUR)),
        raise
    );
    assert!(first.is_err() && large.is_err());
    assert_eq!(small.unwrap().unwrap().amount(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_returns_the_reservation_that_another_copy_of_its_call_has_made() {
    let store = FaultyStore::new();
    let budget = Budget::new(memory(&store), "b");
    budget.open(0).await.unwrap();
    let raise = async {
        sleep(SECOND).await;
        budget.open(5).await.unwrap();
    };
    let call = budget.idempotent("call");
    let copy = || tokio::time::timeout(SECOND * 2, call.reserve_within(5, HOUR));
    let (one, other, ()) = tokio::join!(copy(), copy(), raise);
    assert_eq!(one.unwrap().unwrap(), other.unwrap().unwrap());
}

#[tokio::test(start_paused = true)]
async fn the_poll_of_an_empty_queue_slows_down_across_waits() {
    let store = FaultyStore::new();
    let queue = TaskQueue::new(memory(&store), "q");
    assert_eq!(queue.claim("w", HOUR).await.unwrap(), None);
    let waiting = queue.clone().wait(SECOND * 20);
    assert_eq!(waiting.claim("w", HOUR).await.unwrap(), None);

    let before = store.requests.load(Relaxed);
    for _ in 0..10 {
        assert_eq!(waiting.claim("w", HOUR).await.unwrap(), None);
    }
    // One poll in 2 s, and up to three at the ends of each wait.
    let requests = store.requests.load(Relaxed) - before;
    assert!(requests <= 100 + 30, "{requests}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_poll_claims_at_a_due_time_and_after_a_local_change() {
    const MILLISECOND: Duration = Duration::from_millis(1);
    let store = FaultyStore::new();
    let queue = TaskQueue::new(memory(&store), "q");
    let waiting = queue.clone().wait(HOUR);
    let due = SECOND * 60 + MILLISECOND * 700;
    queue.add_after("delayed", b"", due).await.unwrap();
    let (_, waited) = waiting.claim_timed("w", HOUR).await.unwrap().unwrap();
    assert!(waited.abs_diff(due) <= MILLISECOND * 10, "{waited:?}");

    let add = async {
        sleep(due).await;
        queue.add("added", b"").await.unwrap()
    };
    let (_, waited) = tokio::join!(waiting.claim_timed("w", HOUR), add).0.unwrap().unwrap();
    assert!(waited.abs_diff(due) <= MILLISECOND * 10, "{waited:?}");
}
