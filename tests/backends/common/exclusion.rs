//! A lock never has two holders, and each holder's token is larger than the previous one.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::backends::service::ServiceKind::{self, Etcd, PgBouncer, Postgres, ZooKeeper};
use crate::backends::service::{NAME, Service, acquire, ms, print_measurement, release, token};
use crate::backends::support::{SHORT_DEADLINE, Stopwatch, live};

#[live(multi_thread, on = [Postgres, PgBouncer], long_on = [Etcd, ZooKeeper])]
async fn eight_tasks_lose_no_increment_and_tokens_rise(kind: ServiceKind) {
    const TASKS: u64 = 8;
    const HOLDS_PER_TASK: u64 = 25;
    let service = Service::start(kind, 3);
    let (counter, tokens) = (Arc::new(AtomicU64::new(0)), Arc::new(Mutex::new(Vec::new())));
    let stopwatch = Stopwatch::start();
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..TASKS {
        let (locks, counter, tokens) = (service.locks(), Arc::clone(&counter), Arc::clone(&tokens));
        tasks.spawn(async move {
            for round in 0..HOLDS_PER_TASK {
                let guard =
                    locks.lock(NAME).timeout(SHORT_DEADLINE * 4).acquire().await.expect("its turn comes");
                // A read-modify-write that only the lock protects.
                let read = counter.load(Ordering::Relaxed);
                tokio::time::sleep(ms(round % 3)).await;
                counter.store(read + 1, Ordering::Relaxed);
                tokens.lock().expect("no panic").push(token(&guard));
                assert!(guard.is_held());
                guard.release().await;
            }
            assert!(locks.drain(SHORT_DEADLINE).await);
        });
    }
    tasks.join_all().await;
    print_measurement("exclusion", kind, "200 holds by 8 tasks in", stopwatch.elapsed());
    assert_eq!(counter.load(Ordering::Relaxed), TASKS * HOLDS_PER_TASK, "updates were lost");
    let tokens = std::mem::take(&mut *tokens.lock().expect("no panic"));
    assert!(tokens.is_sorted_by(|a, b| a < b), "not in the order of the holders: {tokens:?}");
    service.wait_for_entries(NAME, 0).await;
}

#[live(multi_thread, on = [Etcd, ZooKeeper])]
#[ignore = "long"]
async fn tokens_rise_when_the_leader_is_killed(kind: ServiceKind) {
    let service = Service::start(kind, 3);
    let locks = service.locks();
    let mut last_token = 0;
    for _ in 0..2 {
        let guard = acquire(&locks).await;
        assert!(token(&guard) > last_token, "{} after {last_token}", token(&guard));
        last_token = token(&guard);
        release(guard).await;
        let leader = service.leader();
        service.kill(leader);
        let stopwatch = Stopwatch::start();
        let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE * 2).await.expect("two of three are enough");
        print_measurement("leader killed", kind, "next acquisition after", stopwatch.elapsed());
        assert!(token(&guard) > last_token, "{} after {last_token}", token(&guard));
        last_token = token(&guard);
        release(guard).await;
        service.restart(leader);
    }
}

#[live(multi_thread, on = [Etcd, ZooKeeper, Postgres])]
async fn b92_names_that_look_alike_are_independent(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    let mut guards = Vec::new();
    for name in ["a", "a/b", "a-b", "a__lock__", "a%2Fb", "a.", "..", "ä", "a b"] {
        let guard = locks.try_acquire(name).await;
        guards.push(guard.unwrap_or_else(|error| panic!("{name:?} stands in another's way: {error}")));
    }
    for guard in &guards {
        assert!(locks.try_acquire(guard.resource()).await.is_err(), "{:?} is held", guard.resource());
    }
    for guard in guards {
        release(guard).await;
    }
}
