//! Updates of shared memory with locks on embedded nodes. No strategy loses an update, alone or mixed with
//! others.

mod fallback;
mod history;
mod outcomes;
mod several_keys;
mod typed;
mod values;

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::lock::{FirstStart, JoinOutcome};
use redfence::memory::recipes::{Budget, get_or_fill};
use redfence::memory::{
    AdaptiveRule, BackendId, Change, Edit, Fence, InProcessStore, Read, SharedMemory, Store, StoreError,
    Strategy, UpdateError, Written,
};
use redfence::node::EmbeddedCluster;
use redfence::{DistributedLock, Timestamp};
use redfence_testing::{DEADLINE, log};
use tokio::task::JoinSet;
use tracing::Level;

const KEY: &str = "documents/7";
const TTL: Duration = Duration::from_secs(40);
/// Shorter than `TTL`, so that a lock that merely expired does not pass as released.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

async fn cluster() -> EmbeddedCluster {
    EmbeddedCluster::start(3).await.expect("three nodes on loopback")
}

/// A lock client with its own connections, as another process would have.
fn locks(cluster: &EmbeddedCluster) -> DistributedLock {
    long_lease_builder(cluster).ttl(TTL).build().expect("a lock")
}

/// Locks whose leases and requests outlast any stall of the test.
fn long_lease_builder(cluster: &EmbeddedCluster) -> redfence::LockBuilder {
    DistributedLock::builder()
        .nodes(cluster.urls())
        .ttl(Duration::from_secs(2 * 60))
        .node_timeout(Duration::from_secs(10))
}

fn parse_count(value: Option<Vec<u8>>) -> u64 {
    value.map_or(0, |text| String::from_utf8(text).expect("digits").parse().expect("a number"))
}

#[expect(clippy::disallowed_methods, reason = "writers of different lengths; the test holds for all")]
async fn plus_one(value: Option<Vec<u8>>) -> Result<Vec<u8>, !> {
    for _ in 0..fastrand::u8(1..8) {
        tokio::task::yield_now().await;
    }
    Ok((parse_count(value) + 1).to_string().into_bytes())
}

/// Each writer increments the key `times` times through its own client. Returns the final value.
async fn run_writers(
    store: &InProcessStore,
    cluster: &EmbeddedCluster,
    writers: &[Strategy],
    times: u64,
) -> u64 {
    let mut tasks = JoinSet::new();
    for &strategy in writers {
        let memory = SharedMemory::new(store.clone()).with_locks(locks(cluster)).max_attempts(10_000);
        let memory = memory.backoff(Duration::from_micros(100), Duration::from_millis(2));
        tasks.spawn(async move {
            for _ in 0..times {
                memory.update(KEY, strategy, plus_one).await.expect("an update");
            }
        });
    }
    tasks.join_all().await;
    parse_count(SharedMemory::new(store.clone()).get(KEY).await.expect("in this process"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_strategy_loses_an_update_alone_or_mixed() {
    use Strategy::{Adaptive, Locked, Optimistic};
    let cluster = cluster().await;
    for writers in [[Locked; 4], [Optimistic; 4], [Adaptive; 4], [Locked, Optimistic, Adaptive, Optimistic]] {
        let total = run_writers(&InProcessStore::default(), &cluster, &writers, 50).await;
        assert_eq!(total, 200, "{writers:?}");
    }
}

#[tokio::test]
async fn adaptive_takes_the_lock_when_conflicts_persist_and_leaves_it_when_they_fade() {
    let cluster = cluster().await;
    let rule = AdaptiveRule { persist: 2, calm: 3 };
    let memory = SharedMemory::new(InProcessStore::default()).with_locks(locks(&cluster)).adaptive(rule);
    let attempts = AtomicU32::new(0);
    // A concurrent write makes each of the first two attempts conflict.
    let updated = memory
        .update(KEY, Strategy::Adaptive, |value| {
            let (store, conflicts) =
                (Arc::clone(memory.store()), attempts.fetch_add(1, Ordering::Relaxed) < 2);
            async move {
                if conflicts {
                    store.write(KEY, Change::set(b"10")).await.expect("in this process");
                }
                plus_one(value).await
            }
        })
        .await
        .expect("the third try is under the lock");
    assert!(updated.locked && !updated.waited && updated.conflicts == 2, "{updated:?}");
    assert_eq!(parse_count(memory.get(KEY).await.unwrap()), 11);
    for uncontended in 1..=rule.calm {
        // The update that first took the lock already counts as uncontended.
        assert_eq!(memory.takes_lock(KEY), uncontended < rule.calm, "after {uncontended} calm updates");
        let updated = memory.update(KEY, Strategy::Adaptive, plus_one).await.expect("nobody else");
        assert_eq!(updated.locked, uncontended < rule.calm, "{updated:?}");
    }
}

#[tokio::test]
async fn work_that_outlasts_its_lease_is_dropped_and_restarted() {
    let cluster = cluster().await;
    let locks =
        long_lease_builder(&cluster).extend_interval(Duration::from_millis(500)).build().expect("a lock");
    let memory = SharedMemory::new(InProcessStore::default()).with_locks(locks);
    let runs = AtomicU32::new(0);
    let updated = memory
        .update(KEY, Strategy::Locked, |value| {
            let (first, cluster) = (runs.fetch_add(1, Ordering::Relaxed) == 0, cluster.clone());
            async move {
                if first {
                    // Delete the lock's key on every node, so that the next extension loses the lease.
                    // Repeat, because an extension between two deletions can restore a key.
                    loop {
                        for url in cluster.urls() {
                            let client = redis::Client::open(url).expect("an address");
                            let unlimited = redis::AsyncConnectionConfig::new()
                                .set_connection_timeout(None)
                                .set_response_timeout(None);
                            let mut node = client
                                .get_multiplexed_async_connection_with_config(&unlimited)
                                .await
                                .expect("a node");
                            redis::cmd("DEL").arg(KEY).query_async::<()>(&mut node).await.expect("deleted");
                        }
                        tokio::time::sleep(Duration::from_millis(700)).await;
                    }
                }
                plus_one(value).await
            }
        })
        .await
        .expect("the second lease lasts");
    assert_eq!((updated.fenced, updated.version, runs.into_inner()), (1, 1, 2));
}

#[tokio::test]
async fn an_older_holder_is_refused_by_the_store() {
    let cluster = cluster().await;
    let (locks, store) = (locks(&cluster), InProcessStore::default());
    let fence = |token| Fence::new(locks.backend_id(), token);
    let old = locks.try_acquire(KEY).await.expect("free");
    let old_fence = fence(old.token().expect("a fenced lock"));
    old.release().await;
    let new = locks.acquire_timeout(KEY, RELEASE_TIMEOUT).await.expect("free again");
    let new_fence = fence(new.token().expect("a fenced lock"));
    store.read(KEY, Some(&new_fence)).await.expect("admitted");
    let late = store.write(KEY, Change::set(b"late").under(&old_fence)).await.expect("an answer");
    assert_eq!(late, Written::Fenced { seen: new_fence.token });
    new.release().await;
}

#[tokio::test]
async fn another_lock_back_end_is_refused_until_change_backend() {
    let cluster = cluster().await;
    let store = InProcessStore::default();
    let named = |name: &str| {
        let locks = long_lease_builder(&cluster).backend_id(BackendId::new(name)).build().expect("a lock");
        SharedMemory::new(store.clone()).with_locks(locks)
    };
    let (old, new) = (named("old"), named("new"));
    old.update(KEY, Strategy::Locked, plus_one).await.expect("the first token says whose tokens count");
    let error = new.update(KEY, Strategy::Locked, plus_one).await.unwrap_err();
    assert_matches!(error, UpdateError::Store(StoreError::OtherBackend { .. }));
    let (from, to) = (BackendId::new("old"), BackendId::new("new"));
    assert!(
        store.change_backend(&to, &BackendId::new("third")).await.is_err(),
        "it has the tokens of neither"
    );
    store.change_backend(&from, &to).await.expect("moved");
    store.change_backend(&from, &to).await.expect("twice is harmless");
    let error = old.update(KEY, Strategy::Locked, plus_one).await.unwrap_err();
    assert_matches!(error, UpdateError::Store(StoreError::OtherBackend { .. }));
    new.update(KEY, Strategy::Locked, plus_one).await.expect("the new one's tokens count");
    // Optimistic writers notice nothing.
    old.update(KEY, Strategy::Optimistic, plus_one).await.expect("no token");
    assert_eq!(store.read(KEY, None).await.unwrap(), Read::Value { value: b"3".to_vec(), version: 3 });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_cache_misses_fill_once() {
    let cluster = cluster().await;
    let (store, fills) = (InProcessStore::default(), Arc::new(AtomicU32::new(0)));
    let mut tasks = JoinSet::new();
    for _ in 0..6 {
        let memory = SharedMemory::new(store.clone()).with_locks(locks(&cluster));
        let fills = Arc::clone(&fills);
        tasks.spawn(async move {
            get_or_fill(&memory, KEY, || async {
                let number = fills.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(50)).await;
                Ok::<_, !>(format!("answer {number}").into_bytes())
            })
            .await
            .expect("filled")
        });
    }
    assert_eq!(tasks.join_all().await, vec![b"answer 0".to_vec(); 6]);
    assert_eq!(fills.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_fill_that_fails_leaves_nothing_and_the_next_one_fills() {
    let cluster = cluster().await;
    let memory = SharedMemory::new(InProcessStore::default()).with_locks(locks(&cluster));
    let failed = get_or_fill(&memory, KEY, || async { Err::<Vec<u8>, _>("no model") }).await;
    assert_matches!(failed, Err(UpdateError::Work("no model")));
    let filled = get_or_fill(&memory, KEY, || async { Ok::<_, !>(b"answer".to_vec()) }).await;
    assert_eq!(filled.expect("filled"), b"answer");
}

/// Spenders with different strategies share one account.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_budget_is_kept_under_every_strategy() {
    let cluster = cluster().await;
    let store = InProcessStore::default();
    let budget = |strategy| {
        let memory = SharedMemory::new(store.clone()).with_locks(locks(&cluster)).max_attempts(10_000);
        Budget::new(memory, "budget").strategy(strategy)
    };
    budget(Strategy::Locked).open(100).await.expect("opened");
    let mut tasks = JoinSet::new();
    for strategy in [Strategy::Locked, Strategy::Optimistic, Strategy::Adaptive] {
        let budget = budget(strategy);
        tasks.spawn(async move {
            let mut spent = 0;
            while let Ok(reservation) = budget.reserve(7).await {
                budget.settle(&reservation, 3).await.expect("its own");
                spent += 3;
            }
            spent
        });
    }
    let spent: u64 = tasks.join_all().await.iter().sum();
    let account = budget(Strategy::Optimistic).account().await.expect("open");
    assert_eq!((account.spent, account.reserved()), (spent, 0));
    assert!((94..=100).contains(&spent), "{spent}");
}

/// `Keep` under the lock writes nothing, and releases the lock.
#[tokio::test]
async fn a_locked_update_that_keeps_the_value_writes_nothing() {
    let cluster = cluster().await;
    let (locks, memory) = (locks(&cluster), SharedMemory::new(InProcessStore::default()));
    let memory = memory.with_locks(locks.clone());
    let kept = memory.update(KEY, Strategy::Locked, |_| async { Ok::<_, !>(Edit::Keep) }).await;
    assert_eq!(kept.expect("looked").version, 0);
    locks.acquire_timeout(KEY, RELEASE_TIMEOUT).await.expect("given back").release().await;
}

/// Wipes all nodes and bootstraps them with counters above `floor`, as `redfence init --floor` does.
async fn rebuild_nodes(cluster: &EmbeddedCluster, floor: u64) -> DistributedLock {
    for node in 0..cluster.urls().len() {
        cluster.wipe(node).expect("a node without data");
    }
    // With automatic joins, the previous client could bootstrap the wiped nodes first.
    let locks = long_lease_builder(cluster).auto_join(false).build().expect("a lock");
    let first = FirstStart { floor, trust_restarts: false };
    let joined = locks.admin().init(first).await.expect("Redis nodes");
    assert_matches!(joined.outcome, JoinOutcome::Started { .. }, "{joined:?}");
    locks
}

#[tokio::test]
async fn tokens_behind_the_store_are_reported_and_fixed_by_a_floor() {
    let (cluster, store) = (cluster().await, InProcessStore::default());
    let memory = |locks| SharedMemory::new(store.clone()).with_locks(locks);
    memory(rebuild_nodes(&cluster, 1_000_000).await)
        .update(KEY, Strategy::Locked, plus_one)
        .await
        .expect("the first lock");
    let behind = memory(rebuild_nodes(&cluster, 500).await);
    let runs = AtomicU32::new(0);
    let error = behind
        .update(KEY, Strategy::Locked, |value| {
            runs.fetch_add(1, Ordering::Relaxed);
            plus_one(value)
        })
        .await
        .expect_err("the store has seen larger tokens");
    let UpdateError::TokensBehind { seen, offered } = error else { panic!("{error:?}") };
    assert!(offered.get() < 1_000 && seen.get() > 1_000_000, "{error}");
    for part in [seen.to_string(), offered.to_string(), format!("redfence init --floor {seen}")] {
        assert!(error.to_string().contains(&part), "{part}: {error}");
    }
    assert_eq!(runs.into_inner(), 0, "nothing was computed in vain");
    assert_eq!(parse_count(behind.get(KEY).await.unwrap()), 1);
    // The floor that the error recommends fixes the problem.
    memory(rebuild_nodes(&cluster, seen.get()).await)
        .update(KEY, Strategy::Locked, plus_one)
        .await
        .expect("above the store");
}

/// A clock that advances only when the test sets it.
#[derive(Debug, Default)]
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_micros(self.0.load(Ordering::Relaxed))
    }

    fn unix_micros(&self) -> u64 {
        0
    }
}

#[tokio::test]
async fn retries_are_logged_and_warnings_are_limited_to_one_per_second() {
    let (lines, _listening) = log::listen_from(Level::DEBUG);
    let (store, clock) = (InProcessStore::default(), Arc::new(ManualClock::default()));
    let memory = SharedMemory::new(store.clone()).max_attempts(3).clock(clock.clone());
    let conflicts = async |memory: &SharedMemory| {
        let error = memory.update(KEY, Strategy::Optimistic, |value| {
            let store = store.clone();
            async move {
                store.write(KEY, Change::set(b"5")).await.expect("in this process");
                plus_one(value).await
            }
        });
        assert_matches!(error.await, Err(UpdateError::Conflicts { attempts: 3 }));
    };
    let count_lines = |level, text: &str| {
        let all = lines.all().into_iter();
        all.filter(|(line_level, line)| {
            *line_level == level && line.contains(text) && line.contains(KEY) && line.contains("in-process")
        })
        .count()
    };
    conflicts(&memory).await;
    assert_eq!(
        (count_lines(Level::DEBUG, "concurrent"), count_lines(Level::WARN, "gave up")),
        (2, 1),
        "{:?}",
        lines.all()
    );
    conflicts(&memory.clone()).await;
    assert_eq!(
        (count_lines(Level::DEBUG, "concurrent"), count_lines(Level::WARN, "gave up")),
        (4, 1),
        "{:?}",
        lines.all()
    );
    clock.0.store(1_000_000, Ordering::Relaxed);
    conflicts(&memory).await;
    assert_eq!(count_lines(Level::WARN, "gave up"), 2, "{:?}", lines.all());
    assert_eq!(count_lines(Level::WARN, "suppressed=1"), 1, "{:?}", lines.all());

    // Each cause has its own rate limit.
    let cluster = cluster().await;
    let first = SharedMemory::new(store.clone()).with_locks(rebuild_nodes(&cluster, 900).await);
    first.update(KEY, Strategy::Locked, plus_one).await.expect("the first lock");
    let behind = memory.with_locks(rebuild_nodes(&cluster, 5).await);
    for _ in 0..2 {
        behind.update(KEY, Strategy::Locked, plus_one).await.expect_err("the store has seen larger tokens");
    }
    assert_eq!(
        (count_lines(Level::WARN, " seen="), count_lines(Level::WARN, "--floor")),
        (1, 1),
        "{:?}",
        lines.all()
    );
    let secret = lines.all().iter().any(|(_, line)| line.contains("value: "));
    assert!(!secret, "no values are logged");
}

#[tokio::test]
async fn repeated_restarts_are_logged_once_per_second() {
    let (lines, _listening) = log::listen();
    let store = InProcessStore::default();
    let memory = SharedMemory::new(store.clone()).max_attempts(20).clock(Arc::new(ManualClock::default()));
    let memory = memory.backoff(Duration::from_micros(10), Duration::from_micros(10));
    for conflict_count in [3, 15, 15] {
        let mut tries = 0;
        let updated = memory.update(KEY, Strategy::Optimistic, |value| {
            tries += 1;
            let (late, store) = (tries <= conflict_count, store.clone());
            async move {
                if late {
                    store.write(KEY, Change::set(b"5")).await.expect("in this process");
                }
                plus_one(value).await
            }
        });
        assert_eq!(updated.await.expect("it is made in the end").conflicts, conflict_count);
        assert_eq!(lines.of("keeps restarting"), usize::from(conflict_count > 3), "{:?}", lines.all());
    }
    assert_eq!(lines.warnings(), 0, "{:?}", lines.all());
}
