//! The queue of a key's updates, in virtual time (`R28`).

use std::cell::Cell;
use std::future::pending;
use std::time::Duration;

use futures_util::future::{join, join_all};
use redfence::AcquireError;
use redfence::memory::Strategy::{Adaptive, Locked, Optimistic};
use redfence::memory::{AdaptiveRule, Edit, SharedMemory, Strategy, UpdateError, Updated};
use tokio::time::{sleep, timeout};

use crate::harness::{Client, Harness, SECOND};
use crate::world::remote_store::RemoteStore;

pub(crate) const KEY: &str = "counter";

/// The round-trip time to the nodes and to the store.
pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(10);

/// Three nodes, a store, and connected processes.
pub(crate) fn harness(processes: usize) -> (Harness, RemoteStore, Vec<(Client, SharedMemory)>) {
    let (mut harness, store) = (Harness::new(3, processes), RemoteStore::new(ROUND_TRIP / 2, 7));
    let mut clients = Vec::new();
    for _ in 0..processes {
        let (client, store) = (harness.client(|builder| builder), store.clone());
        harness.warm_up(&client, SECOND * 10);
        let memory = harness.call(&client, async move |caller| store.memory(&caller.locks, &caller.clock));
        clients.push((client, memory));
    }
    (harness, store, clients)
}

fn decode_count(value: Option<Vec<u8>>) -> u64 {
    value.map_or(0, |text| String::from_utf8(text).expect("digits").parse().expect("a number"))
}

pub(crate) async fn increment(value: Option<Vec<u8>>) -> Result<Vec<u8>, !> {
    Ok((decode_count(value) + 1).to_string().into_bytes())
}

/// An increment whose function takes this long.
async fn slow_increment(memory: &SharedMemory, strategy: Strategy, duration: Duration) -> Updated {
    let work = async |value| {
        sleep(duration).await;
        increment(value).await
    };
    memory.update(KEY, strategy, work).await.expect("no fault")
}

async fn quick_increment(memory: &SharedMemory, strategy: Strategy) -> Updated {
    memory.update(KEY, strategy, increment).await.expect("no fault")
}

async fn after<T>(delay: Duration, call: impl Future<Output = T>) -> T {
    sleep(delay).await;
    call.await
}

/// Runs a test with two memories that share no queue and no lock client.
fn run(test: impl AsyncFnOnce(&SharedMemory, &SharedMemory) + 'static) {
    let (mut harness, store, clients) = harness(1);
    let (memory, other) = (clients[0].1.clone(), harness.client_on(0, |builder| builder));
    harness.warm_up(&other, SECOND * 10);
    harness
        .call(&other, async move |caller| test(&memory, &store.memory(&caller.locks, &caller.clock)).await);
    harness.run_for(SECOND / 10);
    assert_eq!([0, 1, 2].map(|node| harness.world.key(node, KEY)), [None; 3]);
    harness.assert_safe();
}

#[test]
fn each_function_of_a_process_runs_once() {
    for strategy in [Optimistic, Adaptive, Locked] {
        run(async move |memory, _| {
            let all = join_all((0..30).map(|_| slow_increment(memory, strategy, SECOND / 10))).await;
            for (updated, version) in all.into_iter().zip(1..) {
                let (locked, waited) = (strategy == Locked, strategy == Locked && version > 1);
                assert_eq!(updated, Updated { version, conflicts: 0, fenced: 0, locked, waited });
            }
        });
    }
}

#[test]
fn a_function_never_receives_a_value_older_than_its_call() {
    run(async |memory, other| {
        let overwrite = async {
            let put = redfence::memory::Put::set(KEY, b"7");
            other.store().commit(&[put], redfence::memory::Operation(1)).await.unwrap();
        };
        let read_only = memory.update(KEY, Optimistic, async |value| {
            assert_eq!(decode_count(value), 7);
            Ok::<_, !>(Edit::Keep)
        });
        // The first write is applied at 15 ms and the second at 16 ms. The first is answered at 20 ms.
        let ms = Duration::from_millis;
        let (first, (), kept) = tokio::join!(
            quick_increment(memory, Optimistic),
            after(ms(11), overwrite),
            after(ms(18), read_only)
        );
        assert_eq!((first.version, kept.unwrap().version), (1, 2));
    });
}

#[test]
fn a_kept_or_removed_value_is_passed_on_and_an_error_stops_nobody() {
    for strategy in [Optimistic, Locked] {
        run(async move |memory, _| {
            let set = || Ok(Edit::Set(b"5".to_vec()));
            let edits = [set(), Ok(Edit::Keep), Ok(Edit::Keep), Err("failed"), Ok(Edit::Remove), set()];
            let update = async |edit: Result<Edit, &'static str>| {
                let mut inputs = Vec::new();
                let updated = memory.update(KEY, strategy, |value| {
                    inputs.push(decode_count(value));
                    std::future::ready(edit.clone())
                });
                (updated.await.ok().map(|updated| updated.version), inputs)
            };
            let expected = [(Some(1), 0), (Some(1), 5), (Some(1), 5), (None, 5), (Some(2), 5), (Some(3), 0)];
            assert_eq!(
                join_all(edits.map(update)).await,
                expected.map(|(version, input)| (version, vec![input]))
            );
        });
    }
}

#[test]
fn a_nested_update_does_not_wait_for_its_caller() {
    run(async |memory, _| {
        let outer = memory.update(KEY, Adaptive, async |value| {
            if value.is_none() {
                quick_increment(memory, Adaptive).await;
            }
            increment(value).await
        });
        assert_eq!(timeout(ROUND_TRIP * 7, outer).await.unwrap().unwrap().version, 2);
    });
}

#[test]
fn a_function_that_hangs_delays_others_for_one_second_in_all() {
    run(async |memory, _| {
        let others = async {
            for strategy in [Adaptive, Optimistic, Locked] {
                quick_increment(memory, strategy).await;
            }
        };
        // The first and the last take the lock.
        let limit = SECOND + ROUND_TRIP * 11;
        let (hung, others) =
            join(timeout(limit, slow_increment(memory, Adaptive, SECOND * 60)), timeout(limit, others)).await;
        assert!(hung.is_err() && others.is_ok());
    });
}

#[test]
fn slow_functions_that_write_nothing_run_side_by_side_after_a_second() {
    run(async |memory, _| {
        let read_only =
            |_| memory.update(KEY, Adaptive, |_| after(SECOND / 2, async { Ok::<_, !>(Edit::Keep) }));
        assert!(
            timeout(SECOND * 2, join_all((0..100).map(read_only))).await.unwrap().iter().all(Result::is_ok)
        );
    });
}

#[test]
fn the_lock_timeout_includes_the_time_in_the_queue() {
    for limit in [SECOND / 2, SECOND * 3] {
        run(async move |memory, other| {
            let (_held, memory) =
                (other.locks().unwrap().acquire(KEY).await, memory.clone().lock_timeout(limit));
            let all = join_all((0..5).map(|_| memory.update(KEY, Locked, increment)));
            for result in timeout(limit + ROUND_TRIP * 10, all).await.unwrap() {
                let Err(UpdateError::Acquire(AcquireError::Contended { waited, .. })) = result else {
                    panic!("{result:?}")
                };
                assert!(waited >= limit, "{waited:?}");
            }
        });
    }
}

#[test]
fn a_slow_function_under_an_inherited_lease_reserves_the_key() {
    run(async |memory, other| {
        let (_, successor, optimistic) = tokio::join!(
            quick_increment(memory, Locked),
            slow_increment(memory, Locked, SECOND),
            after(SECOND / 10, quick_increment(other, Optimistic))
        );
        assert_eq!((successor.version, successor.conflicts, optimistic.version), (2, 0, 3));
    });
}

#[test]
fn a_conflict_before_an_inherited_lease_reserves_the_key_uses_no_attempt() {
    run(async |memory, other| {
        let memory = &memory.clone().max_attempts(1);
        // The optimistic update reads just after the first write.
        let optimistic = after(Duration::from_millis(21), quick_increment(other, Optimistic));
        let (_, successor, optimistic) =
            tokio::join!(quick_increment(memory, Locked), slow_increment(memory, Locked, SECOND), optimistic);
        assert_eq!((optimistic.version, successor.version, successor.conflicts), (2, 3, 1));
    });
}

#[test]
fn a_cancelled_holder_ends_its_reservation() {
    run(async |memory, other| {
        let hung = memory.update(KEY, Locked, |_| pending::<Result<Edit, !>>());
        assert!(timeout(SECOND, hung).await.is_err());
        assert_eq!(timeout(ROUND_TRIP * 3, quick_increment(other, Optimistic)).await.unwrap().version, 1);
    });
}

#[test]
fn a_busy_queue_lets_another_process_in() {
    let table = [
        (Locked, Duration::ZERO, Locked, 12),
        (Locked, SECOND / 10, Locked, 3),
        (Adaptive, Duration::ZERO, Adaptive, 24),
        (Adaptive, Duration::ZERO, Optimistic, 600),
    ];
    for (busy, work, strategy, max_overtakes) in table {
        run(async move |memory, other| {
            let (done, is_over) = (Cell::new(0), Cell::new(false));
            let task = async |_| {
                while !is_over.get() {
                    slow_increment(memory, busy, work).await;
                    done.set(done.get() + 1);
                }
            };
            let other_process = async {
                for _ in 0..3 {
                    sleep(SECOND / 3).await;
                    let before = done.get();
                    quick_increment(other, strategy).await;
                    // Entering the wait list takes four round trips.
                    let passed = done.get() - before;
                    assert!(passed <= max_overtakes + 4, "{passed} {busy} updates passed a {strategy} one");
                }
                is_over.set(true);
            };
            join(join_all((0..10).map(task)), other_process).await;
        });
    }
}

#[test]
fn the_lock_timeout_excludes_the_time_behind_an_update_without_the_lock() {
    run(async |memory, _| {
        let memory = &memory.clone().lock_timeout(SECOND / 2);
        let locked = join_all((0..3).map(|_| slow_increment(memory, Locked, SECOND / 20)));
        assert_eq!(join(slow_increment(memory, Optimistic, SECOND), locked).await.0.version, 4);
    });
}

#[test]
fn a_lease_is_released_if_the_next_update_is_not_polled() {
    use futures_util::stream::{StreamExt, iter};
    run(async |memory, other| {
        let mut updates = iter(0..2).map(|_| quick_increment(memory, Locked)).buffered(2);
        assert_eq!(updates.next().await.unwrap().version, 1);
        assert_eq!(timeout(SECOND / 2, quick_increment(other, Locked)).await.unwrap().version, 2);
        assert_eq!(updates.next().await.unwrap().version, 3);
    });
}

#[test]
fn ten_slow_functions_of_a_process_take_the_lock() {
    run(async |memory, _| {
        let all = join_all((0..10).map(|_| slow_increment(memory, Adaptive, SECOND * 6 / 5))).await;
        let runs: u32 = all.iter().map(|updated| 1 + updated.conflicts + updated.fenced).sum();
        assert!(runs <= 13, "{runs} runs");
    });
}

#[test]
fn an_update_that_leaves_a_stalled_queue_does_not_need_the_lock() {
    run(async |memory, other| {
        let _held = other.locks().unwrap().acquire(KEY).await.unwrap();
        let memory = &memory.clone().lock_timeout(SECOND * 2);
        let (_, waiter) =
            join(slow_increment(memory, Adaptive, SECOND * 5), quick_increment(memory, Adaptive)).await;
        assert_eq!((waiter.version, waiter.locked), (1, false));
    });
}

/// An increment that another writer overtakes three times, so that it takes the lock.
async fn overtaken_increment(memory: &SharedMemory, other: &SharedMemory, duration: Duration) {
    let runs = Cell::new(0);
    let work = |value| {
        let is_overtaken = runs.replace(runs.get() + 1) < 3;
        async move {
            if is_overtaken {
                quick_increment(other, Optimistic).await;
            }
            sleep(duration).await;
            increment(value).await
        }
    };
    assert!(memory.update(KEY, Adaptive, work).await.expect("no fault").locked);
}

#[test]
fn by_default_only_a_slow_function_keeps_a_key_locked() {
    for rule in [None, Some(AdaptiveRule::default())] {
        run(async move |memory, other| {
            let memory = &rule.map_or(memory.clone(), |rule| memory.clone().adaptive(rule));
            overtaken_increment(memory, other, SECOND / 10).await;
            assert!(slow_increment(memory, Adaptive, SECOND / 10).await.locked);
            assert!(quick_increment(memory, Adaptive).await.locked);
            assert_eq!(quick_increment(memory, Adaptive).await.locked, rule.is_some());
        });
    }
}

#[test]
fn a_locked_update_waits_for_a_priority_without_the_lock() {
    let (mut harness, store, clients) = harness(1);
    let (client, memory) = &clients[0];
    let memory = memory.clone();
    store.state().priority = 1.0;
    let call = client.start(async move |_| quick_increment(&memory, Locked).await);
    harness.run_for(SECOND * 5);
    assert_eq!((store.state().history.len(), harness.world.key(0, KEY)), (0, None));
    store.state().priority = 0.0;
    harness.run_for(SECOND / 2);
    assert_eq!(store.state().history.len(), 1);
    assert!(harness.finish(&call).waited);
}

#[test]
fn the_wait_for_a_priority_leaves_the_whole_wait_for_the_lock() {
    let (mut harness, store, clients) = harness(1);
    let memory = clients[0].1.clone().lock_timeout(SECOND * 2);
    store.state().priority = 1.0;
    harness.call(&clients[0].0, async move |caller| {
        let guard = caller.locks.acquire(KEY).await.expect("free");
        let updates = join_all((0..3).map(|_| quick_increment(&memory, Locked)));
        join(updates, after(SECOND * 7 / 2, async { guard.release().await })).await;
    });
    assert_eq!(store.state().history.len(), 3);
}
