//! Round trips per operation, in virtual time (`R23`, `R28`). `--nocapture` prints those of updates.

use std::time::Duration;

use futures_util::future::{join, join_all};
use redfence::lock::clock::Clock;
use redfence::memory::Strategy::{Adaptive, Locked, Optimistic};

use crate::stage::SECOND;
use crate::updates::{KEY, ROUND_TRIP, increment, stage};

fn round_trips(span: Duration) -> f64 {
    span.div_duration_f64(ROUND_TRIP)
}

#[test]
fn updates_of_one_key() {
    const TOTAL: usize = 600;
    let table = [
        (Adaptive, 1, 1, 2.0),
        (Adaptive, 1, 3, 1.1),
        (Adaptive, 1, 30, 1.1),
        (Adaptive, 3, 1, 4.0),
        (Adaptive, 3, 10, 1.5),
        (Locked, 1, 1, 4.0),
        (Locked, 1, 3, 1.3),
        (Locked, 1, 30, 1.3),
        (Locked, 3, 1, 4.0),
        (Locked, 3, 10, 1.5),
        (Optimistic, 1, 30, 1.1),
        (Optimistic, 3, 10, 2.1),
    ];
    let is_missed = |&(strategy, processes, tasks, most): &(_, usize, usize, f64)| {
        let (mut stage, store, clients) = stage(processes);
        let mut calls = Vec::new();
        for (client, memory) in clients {
            calls.push(client.start(async move |caller| {
                let begun = caller.clock.now();
                let task = async |_| {
                    for _ in 0..TOTAL / processes / tasks {
                        memory.update(KEY, strategy, increment).await.expect("no fault");
                    }
                };
                join_all((0..tasks).map(task)).await;
                caller.clock.now().since(begun)
            }));
        }
        let time = calls.iter().map(|call| stage.finish(call)).max().expect("a process");
        assert_eq!(store.state().history.last(), Some(&Some(TOTAL.to_string().into_bytes())));
        let each = round_trips(time) / TOTAL as f64;
        eprintln!("{strategy}, {processes} x {tasks}: {each:.2}");
        each > most
    };
    assert_eq!(table.into_iter().filter(is_missed).collect::<Vec<_>>(), []);
}

#[test]
fn ten_free_locks_take_one() {
    let (mut stage, _, clients) = stage(1);
    let times = stage.call(&clients[0].0, async |caller| {
        let mut times = Vec::new();
        // The nodes load the scripts of batches.
        caller.locks.lock_all(["a", "b"]).await.expect("free").release().await;
        for round in 0..3 {
            let begun = caller.clock.now();
            let guard =
                caller.locks.lock_all((0..10).map(|name| format!("{round}/{name}"))).await.expect("free");
            times.push(caller.clock.now().since(begun));
            assert_eq!(guard.release().await.len(), 10);
        }
        times
    });
    assert_eq!(times, [ROUND_TRIP; 3]);
    stage.assert_safe();
}

#[test]
fn a_hand_over_within_a_process_takes_one() {
    for (waiters, hold) in
        [1, 3].into_iter().flat_map(|waiters| [(waiters, ROUND_TRIP * 5), (waiters, SECOND)])
    {
        for drops in [false, true] {
            let (mut stage, _, clients) = stage(1);
            let grants = stage.call(&clients[0].0, async move |caller| {
                let turn = async |guard: redfence::LockGuard| {
                    let granted = caller.clock.now();
                    caller.clock.sleep(hold).await;
                    if !drops {
                        guard.release().await;
                    }
                    granted
                };
                let acquire = async || caller.locks.acquire(KEY).await.expect("no fault");
                let waiter = async |_| turn(acquire().await).await;
                let (first, others) = join(turn(acquire().await), join_all((0..waiters).map(waiter))).await;
                [vec![first], others].concat()
            });
            let gaps: Vec<_> = grants.windows(2).map(|pair| pair[1].since(pair[0] + hold)).collect();
            assert_eq!(gaps, vec![ROUND_TRIP; waiters], "held for {hold:?}, dropped: {drops}");
            stage.assert_safe();
        }
    }
}

#[test]
fn an_acquisition_after_a_dropped_guard_takes_one() {
    let (mut stage, _, clients) = stage(1);
    let time = stage.call(&clients[0].0, async |caller| {
        let begun = caller.clock.now();
        for _ in 0..10 {
            drop(caller.locks.lock(KEY).max_attempts(1).await.expect("released"));
        }
        caller.clock.now().since(begun)
    });
    assert_eq!(time, ROUND_TRIP * 10);
}

#[test]
fn an_attempt_that_overtakes_the_release_of_a_dropped_guard_is_repeated() {
    let (mut stage, _, clients) = stage(1);
    (0..3).for_each(|node| _ = stage.world.command(node, &["SCRIPT", "FLUSH"]));
    stage.call(&clients[0].0, async |caller| {
        for _ in 0..2 {
            drop(caller.locks.lock(KEY).max_attempts(1).await.expect("released"));
        }
    });
}
