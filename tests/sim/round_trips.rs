//! Round trips per operation, in virtual time (`R23`, `R28`). `--nocapture` prints those of updates.

use std::time::Duration;

use futures_util::future::{join, join_all};
use redfence::lock::clock::Clock;
use redfence::memory::Strategy::{Adaptive, Locked, Optimistic};

use crate::harness::SECOND;
use crate::updates::{KEY, ROUND_TRIP, harness, increment};

fn round_trips(duration: Duration) -> f64 {
    duration.div_duration_f64(ROUND_TRIP)
}

#[test]
fn updates_of_one_key() {
    const TOTAL: usize = 600;
    let table = [
        (Adaptive, 1, 1, 2.0),
        (Adaptive, 1, 3, 1.1),
        (Adaptive, 1, 30, 1.1),
        (Adaptive, 3, 1, 1.8),
        (Adaptive, 3, 10, 1.2),
        (Locked, 1, 1, 4.0),
        (Locked, 1, 3, 1.3),
        (Locked, 1, 30, 1.3),
        (Locked, 3, 1, 4.0),
        (Locked, 3, 10, 1.5),
        (Optimistic, 1, 30, 1.1),
        (Optimistic, 3, 10, 2.1),
    ];
    let exceeds_limit = |&(strategy, processes, tasks, limit): &(_, usize, usize, f64)| {
        let (mut harness, store, clients) = harness(processes);
        let mut calls = Vec::new();
        for (client, memory) in clients {
            calls.push(client.start(async move |caller| {
                let started_at = caller.clock.now();
                let task = async |_| {
                    for _ in 0..TOTAL / processes / tasks {
                        memory.update(KEY, strategy, increment).await.expect("no fault");
                    }
                };
                join_all((0..tasks).map(task)).await;
                caller.clock.now().since(started_at)
            }));
        }
        let time = calls.iter().map(|call| harness.finish(call)).max().expect("a process");
        assert_eq!(store.state().history.last(), Some(&Some(TOTAL.to_string().into_bytes())));
        let per_update = round_trips(time) / TOTAL as f64;
        eprintln!("{strategy}, {processes} x {tasks}: {per_update:.2}");
        per_update > limit
    };
    assert_eq!(table.into_iter().filter(exceeds_limit).collect::<Vec<_>>(), []);
}

#[test]
fn ten_free_locks_take_one_round_trip() {
    let (mut harness, _, clients) = harness(1);
    let times = harness.call(&clients[0].0, async |caller| {
        let mut times = Vec::new();
        // The nodes load the scripts of batches.
        caller.locks.lock_all(["a", "b"]).await.expect("free").release().await;
        for round in 0..3 {
            let started_at = caller.clock.now();
            let guard =
                caller.locks.lock_all((0..10).map(|name| format!("{round}/{name}"))).await.expect("free");
            times.push(caller.clock.now().since(started_at));
            assert_eq!(guard.release().await.len(), 10);
        }
        times
    });
    assert_eq!(times, [ROUND_TRIP; 3]);
    harness.assert_safe();
}

#[test]
fn a_hand_over_within_a_process_takes_one_round_trip() {
    for (waiters, hold) in
        [1, 3].into_iter().flat_map(|waiters| [(waiters, ROUND_TRIP * 5), (waiters, SECOND)])
    {
        for drops in [false, true] {
            let (mut harness, _, clients) = harness(1);
            let grants = harness.call(&clients[0].0, async move |caller| {
                let hold_lock = async |guard: redfence::LockGuard| {
                    let granted = caller.clock.now();
                    caller.clock.sleep(hold).await;
                    if !drops {
                        guard.release().await;
                    }
                    granted
                };
                let acquire = async || caller.locks.acquire(KEY).await.expect("no fault");
                let waiter = async |_| hold_lock(acquire().await).await;
                let (first, others) =
                    join(hold_lock(acquire().await), join_all((0..waiters).map(waiter))).await;
                [vec![first], others].concat()
            });
            let gaps: Vec<_> = grants.windows(2).map(|pair| pair[1].since(pair[0] + hold)).collect();
            assert_eq!(gaps, vec![ROUND_TRIP; waiters], "held for {hold:?}, dropped: {drops}");
            harness.assert_safe();
        }
    }
}

#[test]
fn the_next_waiter_follows_a_portable_lease() {
    let hold = ROUND_TRIP * 5;
    let (mut harness, _, clients) = harness(1);
    let grants = harness.call(&clients[0].0, async move |caller| {
        // The nodes load the scripts.
        caller.locks.acquire(KEY).await.expect("free").release().await;
        let hold_lock = async |_| {
            let lease = caller.locks.lock(KEY).acquire_portable().await.expect("no fault");
            let granted = caller.clock.now();
            caller.clock.sleep(hold).await;
            assert!(caller.release(&lease).await);
            granted
        };
        join_all((0..4).map(hold_lock)).await
    });
    let gaps: Vec<_> = grants.windows(2).map(|pair| pair[1].since(pair[0] + hold)).collect();
    assert_eq!(gaps, [ROUND_TRIP; 3]);
    harness.assert_safe();
}

#[test]
fn the_label_of_a_caller_that_would_wait_arrives_with_its_grant() {
    let (mut harness, _, clients) = harness(1);
    let owner = harness.call(&clients[0].0, async |caller| {
        caller.locks.acquire(KEY).await.expect("free").release().await;
        caller.locks.lock(KEY).label("planner").acquire_portable().await.expect("free").owner()
    });
    let label = harness.world.command(0, &["GET", &format!("redfence:label:{owner}")]);
    assert!(format!("{label:?}").contains("planner"), "{label:?}");
}

#[test]
fn an_acquisition_after_a_dropped_guard_takes_one_round_trip() {
    let (mut harness, _, clients) = harness(1);
    let time = harness.call(&clients[0].0, async |caller| {
        let started_at = caller.clock.now();
        for _ in 0..10 {
            drop(caller.locks.lock(KEY).max_attempts(1).await.expect("released"));
        }
        caller.clock.now().since(started_at)
    });
    assert_eq!(time, ROUND_TRIP * 10);
}

#[test]
fn an_attempt_that_overtakes_the_release_of_a_dropped_guard_is_repeated() {
    let (mut harness, _, clients) = harness(1);
    (0..3).for_each(|node| _ = harness.world.command(node, &["SCRIPT", "FLUSH"]));
    harness.call(&clients[0].0, async |caller| {
        for _ in 0..2 {
            drop(caller.locks.lock(KEY).max_attempts(1).await.expect("released"));
        }
    });
}
