//! Several clients compete for one lock, and the intervals in which they consider it theirs never overlap.
//! Rule R3 of `proto/safety.md`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use redfence::DistributedLock;
use redfence::lock::error::AcquireError;
use redfence::lock::report::NodeAnswer;

use crate::live::checker::HoldHistory;
use crate::live::setup::{NAME, locks, ms, print_measurement, warm_up};
use crate::live::support::{Cluster, DEADLINE, Deadline, SHORT_DEADLINE, Stopwatch, live, soak};

#[live(multi_thread, within = soak(ms(120_000), ms(600_000)))]
async fn five_contenders_never_hold_the_lock_at_the_same_time() {
    const HOLDS_PER_CLIENT: u64 = 12;
    let nodes = Cluster::start(5);
    warm_up(&locks(&nodes)).await;
    let holds = Arc::new(HoldHistory::new());
    let counter = Arc::new(AtomicU64::new(0));
    let contend = |index: usize| {
        let (locks, holds, counter) = (locks(&nodes), Arc::clone(&holds), Arc::clone(&counter));
        async move {
            for _ in 0..HOLDS_PER_CLIENT {
                let guard = locks.acquire_timeout(NAME, DEADLINE).await.expect("its turn comes");
                let hold = holds.begin(index, &guard);
                // A read-modify-write that only the lock protects.
                let read = counter.load(Ordering::Relaxed);
                tokio::time::sleep(ms(fastrand::u64(0..6))).await;
                counter.store(read + 1, Ordering::Relaxed);
                holds.end(hold);
                guard.release().await;
            }
        }
    };
    let stopwatch = Stopwatch::start();
    let tasks: Vec<_> = (0..5).map(|index| tokio::spawn(contend(index))).collect();
    for task in tasks {
        task.await.expect("no panic");
    }
    print_measurement("five contenders", "time for 60 holds of 3 ms on average", stopwatch.elapsed());
    assert_eq!(counter.load(Ordering::Relaxed), 5 * HOLDS_PER_CLIENT, "updates were lost");
    assert_eq!(Arc::into_inner(holds).expect("all tasks have ended").check() as u64, 5 * HOLDS_PER_CLIENT);
}

#[live(multi_thread, within = soak(ms(120_000), ms(600_000)))]
async fn b14_no_mix_of_wait_and_ttl_lets_two_holders_in() {
    let nodes = Cluster::start(3);
    // Connection setup must not use up the shortest wait.
    let mut clients: Vec<_> = (0..12).map(|_| locks(&nodes)).collect();
    for client in &clients {
        warm_up(client).await;
    }
    let duration = soak(ms(2_500), ms(60_000));
    let combinations = [200, 1_000].into_iter().flat_map(|ttl| [0, ttl / 2, ttl * 2].map(|wait| (ttl, wait)));
    let all = combinations.map(|(ttl, wait)| {
        let name = format!("{NAME}/{ttl}/{wait}");
        let holds = Arc::new(HoldHistory::new());
        let mut contend = |index| {
            hold_repeatedly(
                index,
                clients.pop().expect("two for each mix"),
                name.clone(),
                (ms(ttl), ms(wait)),
                duration,
                Arc::clone(&holds),
            )
        };
        let both: Vec<_> = (0..2).map(|index| tokio::spawn(contend(index))).collect();
        async move {
            for task in both {
                task.await.expect("no panic");
            }
            let holds = Arc::into_inner(holds).expect("both tasks have ended").check();
            print_measurement("B14", &format!("ttl {ttl}ms wait {wait}ms: holds"), holds);
            holds
        }
    });
    let holds = join_all(all.collect::<Vec<_>>()).await;
    assert!(holds.iter().all(|&holds| holds >= 2), "some mix hardly ever acquired: {holds:?}");
}

/// Acquires the lock repeatedly, and sometimes keeps the guard beyond its TTL.
async fn hold_repeatedly(
    index: usize,
    locks: DistributedLock,
    name: String,
    (ttl, wait): (Duration, Duration),
    duration: Duration,
    holds: Arc<HoldHistory>,
) {
    let (stopwatch, deadline) = (Stopwatch::start(), Deadline::after(SHORT_DEADLINE));
    while stopwatch.elapsed() < duration || (holds.count() < 2 && !deadline.has_passed()) {
        match locks.lock(&name).auto_extend(false).ttl(ttl).timeout(wait).acquire().await {
            Ok(guard) => {
                let hold = holds.begin(index, &guard);
                tokio::time::sleep(ttl.mul_f64(fastrand::f64() * 1.2)).await;
                holds.end(hold);
                guard.release().await;
            }
            Err(error) => {
                assert!(error.is_retryable(), "{error}");
                if let AcquireError::NoQuorum { waited, report, .. } = &error {
                    // Legal only if the wait ended before the nodes replied.
                    let failed =
                        report.count(|reply| matches!(reply, NodeAnswer::Failed(_) | NodeAnswer::Empty));
                    assert!(
                        !wait.is_zero() && *waited + ms(1) >= wait && failed == 0,
                        "all nodes are up: {error}"
                    );
                }
            }
        }
        tokio::time::sleep(ms(fastrand::u64(1..20))).await;
    }
    assert!(locks.drain(SHORT_DEADLINE).await);
}
