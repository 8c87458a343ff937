//! Several contenders on one resource: never two holders at once, judged by when each believed to
//! hold the lock. Rules R3 of `docs/safety.md`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use redfence::DistributedLock;
use redfence::lock::error::AcquireError;
use redfence::lock::report::NodeAnswer;

use crate::live::checker::{Holds, soak};
use crate::live::setup::{LONG, NAME, SOON, locks, measured, ms, warm};
use crate::live::support::{Cluster, Live, Stopwatch, live_tests};

pub(crate) fn tests() -> Vec<Live> {
    let limit = soak(ms(120_000), ms(600_000));
    let tests = live_tests![
        multi_thread:
            five_contenders_never_hold_the_lock_at_the_same_time,
            b14_no_mix_of_wait_and_ttl_lets_two_holders_in;
    ];
    tests.into_iter().map(|test| test.within(limit)).collect()
}

async fn five_contenders_never_hold_the_lock_at_the_same_time() {
    const EACH: u64 = 12;
    let nodes = Cluster::start(5);
    warm(&locks(&nodes)).await;
    let holds = Arc::new(Holds::new());
    let counter = Arc::new(AtomicU64::new(0));
    let contend = |who: usize| {
        let (locks, holds, counter) = (locks(&nodes), Arc::clone(&holds), Arc::clone(&counter));
        async move {
            for _ in 0..EACH {
                let guard = locks.acquire_timeout(NAME, LONG).await.expect("its turn comes");
                let begun = holds.begin(who, &guard);
                // As a read and a write of something shared that nothing else protects.
                let read = counter.load(Ordering::Relaxed);
                tokio::time::sleep(ms(fastrand::u64(0..6))).await;
                counter.store(read + 1, Ordering::Relaxed);
                holds.end(begun);
                guard.release().await;
            }
        }
    };
    let watch = Stopwatch::start();
    let tasks: Vec<_> = (0..5).map(|who| tokio::spawn(contend(who))).collect();
    for task in tasks {
        task.await.expect("no panic");
    }
    measured("five contenders", "time for 60 holds of 3 ms on average", watch.elapsed());
    assert_eq!(counter.load(Ordering::Relaxed), 5 * EACH, "updates were lost");
    assert_eq!(Arc::into_inner(holds).expect("all tasks have ended").check() as u64, 5 * EACH);
}

async fn b14_no_mix_of_wait_and_ttl_lets_two_holders_in() {
    let nodes = Cluster::start(3);
    // Connection setup must not use up the shortest wait.
    let mut clients: Vec<_> = (0..12).map(|_| locks(&nodes)).collect();
    for client in &clients {
        warm(client).await;
    }
    let span = soak(ms(2_500), ms(60_000));
    let mixes = [200, 1_000].into_iter().flat_map(|ttl| [0, ttl / 2, ttl * 2].map(|wait| (ttl, wait)));
    let all = mixes.map(|(ttl, wait)| {
        let name = format!("{NAME}/{ttl}/{wait}");
        let holds = Arc::new(Holds::new());
        let mut contend = |who| {
            mixed(
                who,
                clients.pop().expect("two for each mix"),
                name.clone(),
                (ms(ttl), ms(wait)),
                span,
                Arc::clone(&holds),
            )
        };
        let both: Vec<_> = (0..2).map(|who| tokio::spawn(contend(who))).collect();
        async move {
            for task in both {
                task.await.expect("no panic");
            }
            let holds = Arc::into_inner(holds).expect("both tasks have ended").check();
            measured("B14", &format!("ttl {ttl}ms wait {wait}ms: holds"), holds);
            holds
        }
    });
    let holds = join_all(all.collect::<Vec<_>>()).await;
    assert!(holds.iter().all(|&holds| holds >= 2), "some mix hardly ever acquired: {holds:?}");
}

/// Holds the lock again and again, sometimes for longer than it lives.
async fn mixed(
    who: usize,
    locks: DistributedLock,
    name: String,
    (ttl, wait): (Duration, Duration),
    span: Duration,
    holds: Arc<Holds>,
) {
    let watch = Stopwatch::start();
    while watch.elapsed() < span || (holds.count() < 2 && watch.elapsed() < SOON) {
        match locks.lock(&name).ttl(ttl).timeout(wait).acquire().await {
            Ok(guard) => {
                let begun = holds.begin(who, &guard);
                tokio::time::sleep(ttl.mul_f64(fastrand::f64() * 1.2)).await;
                holds.end(begun);
                guard.release().await;
            }
            Err(error) => {
                assert!(error.is_retryable(), "{error}");
                if let AcquireError::NoQuorum { waited, report, .. } = &error {
                    // Legal only if the wait ended before the nodes replied.
                    let failed =
                        report.count(|said| matches!(said, NodeAnswer::Failed(_) | NodeAnswer::Empty));
                    assert!(
                        !wait.is_zero() && *waited + ms(1) >= wait && failed == 0,
                        "all nodes are up: {error}"
                    );
                }
            }
        }
        tokio::time::sleep(ms(fastrand::u64(1..20))).await;
    }
    assert!(locks.drain(SOON).await);
}
