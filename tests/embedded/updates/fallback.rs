//! A starved update of several keys falls back on their locks, and no failure of those locks fails it.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use redfence::memory::{
    BackendId, Capabilities, Change, Committed, Fence, Fetch, InProcessStore, Operation, Priority, Put,
    SharedMemory, Store, StoreError, UpdateError, new_operation,
};
use redfence::{DistributedLock, FencingToken};
use redfence_testing::{DEADLINE, log, store_wrapper};

use super::{RELEASE_TIMEOUT, cluster, locks};

const KEYS: [&str; 2] = ["b", "a"];
const WARNING: &str = "goes on without the locks";

type Counts = BTreeMap<String, i64>;

/// Adds one to both keys. Each run first takes `step` with its number, and the first `overtaken` ones conflict.
async fn add_one(
    memory: &SharedMemory,
    fence: Option<&Fence>,
    overtaken: u32,
    step: impl AsyncFn(u32),
) -> Result<u32, UpdateError<()>> {
    let runs = AtomicU32::new(0);
    let work = async |old: Counts| {
        let run = runs.fetch_add(1, Relaxed) + 1;
        step(run).await;
        if run <= overtaken {
            memory.store().write("b", Change::set(b"0")).await.expect("in this process");
        }
        Ok(KEYS.map(|key| (key.to_owned(), old.get(key).unwrap_or(&0) + 1)).into())
    };
    let mut update = memory.update_all(KEYS);
    if let Some(fence) = fence {
        update = update.under(fence);
    }
    tokio::time::timeout(DEADLINE, update.run_json(&work)).await.expect("the update ends")?;
    assert_eq!(memory.json("a").get().await.expect("a number"), Some(1));
    Ok(runs.into_inner())
}

async fn is_locked(other: &DistributedLock, name: &str) -> bool {
    let Ok(guard) = other.try_acquire(name).await else { return true };
    guard.release().await;
    false
}

async fn is_reserved(store: &dyn Store, key: &str) -> bool {
    let checked = store.commit(&[Put::check(key).yielding()], new_operation()).await;
    matches!(checked.expect("in this process"), Committed::Reserved { .. })
}

/// Makes the limit of the locks outlast any stall of the test, by a clock that only it advances.
fn memory_of(store: &InProcessStore, locks: DistributedLock) -> (SharedMemory, impl Fn()) {
    let clock = Arc::new(super::ManualClock::default());
    let memory = SharedMemory::new(store.clone()).with_locks(locks).clock(clock.clone());
    (memory, move || _ = clock.0.fetch_add(20_000_000, Relaxed))
}

#[tokio::test]
async fn two_conflicts_lead_to_the_locks_for_one_attempt() {
    let cluster = cluster().await;
    let store = InProcessStore::default();
    let other = locks(&cluster);
    let (memory, take_long) = memory_of(&store, locks(&cluster));
    let step = async |run| {
        take_long();
        for key in KEYS {
            let expected = matches!(run, 3 | 5);
            assert_eq!(is_locked(&other, key).await, expected, "run {run}");
            assert_eq!(is_reserved(&store, key).await, expected, "run {run}");
        }
    };
    assert_eq!(add_one(&memory, None, 4, step).await.unwrap(), 5);
    step(6).await;
}

#[tokio::test]
async fn a_refused_wait_leads_to_the_locks_in_sorted_order() {
    let cluster = cluster().await;
    let store = InProcessStore::default();
    let other = locks(&cluster);
    let memory = SharedMemory::new(store.clone()).with_locks(locks(&cluster));
    let holder = other.try_acquire("b").await.expect("free");
    let fence = holder.fence().expect("a fenced lock");
    // The reservation outlasts the lock, so only a write under a lease can pass it.
    store.fetch("b", Fetch::default().under(&fence).reserving(DEADLINE * 2)).await.unwrap();
    let release_behind_first_lock = async {
        while !is_locked(&other, "a").await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        holder.release().await;
    };
    let (runs, ()) = tokio::join!(add_one(&memory, None, 1, async |_| {}), release_behind_first_lock);
    assert_eq!(runs.unwrap(), 2);
}

#[tokio::test]
async fn the_callers_lock_is_skipped_and_still_fences_the_write() {
    let (lines, _listening) = log::listen();
    let cluster = cluster().await;
    let store = InProcessStore::default();
    let other = locks(&cluster);
    let (memory, take_long) = memory_of(&store, locks(&cluster));
    let own = other.try_acquire("b").await.expect("free");
    let fence = own.fence().expect("a fenced lock");
    let later = Fence::new(other.backend_id(), FencingToken::from_wire(u64::MAX)).for_lock("b");
    let step = async |run| {
        take_long();
        if run == 3 {
            assert!(is_locked(&other, "a").await);
            store.read("b", Some(&later)).await.unwrap();
        }
    };
    let refused = add_one(&memory, Some(&fence), 2, step).await;
    assert_matches!(refused, Err(UpdateError::Fenced { .. }));
    assert!(!is_locked(&other, "a").await);
    assert_eq!(lines.of(WARNING), 0);
}

#[tokio::test]
async fn after_a_miss_it_holds_no_lock_and_warns_once() {
    let (lines, _listening) = log::listen();
    let cluster = cluster().await;
    let other = locks(&cluster);
    let memory = SharedMemory::new(InProcessStore::default()).with_locks(locks(&cluster));
    let memory = memory.lock_timeout(Duration::from_millis(300));
    let _holder = other.try_acquire("b").await.expect("free");
    let step = async |_| _ = other.acquire_timeout("a", RELEASE_TIMEOUT).await.expect("free").release().await;
    assert_eq!(add_one(&memory, None, 4, step).await.unwrap(), 5);
    assert_eq!(lines.of(WARNING), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_that_blocks_its_thread_frees_the_locks_at_the_limit() {
    let cluster = cluster().await;
    let store = InProcessStore::default();
    let memory = SharedMemory::new(store.clone()).with_locks(locks(&cluster));
    let step = async |run| {
        if run == 3 {
            let other = locks(&cluster);
            let waiting =
                tokio::spawn(async move { other.lock_all(KEYS).await.expect("free").release().await });
            tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(waiting)).unwrap();
            assert!(!is_reserved(&store, "a").await);
        }
    };
    assert_eq!(add_one(&memory, None, 2, step).await.unwrap(), 3);
}

#[tokio::test]
async fn a_lease_that_the_store_refuses_is_no_error() {
    let cluster = cluster().await;
    for backend in [locks(&cluster).backend_id(), BackendId::new("another")] {
        let (lines, _listening) = log::listen();
        let store = InProcessStore::default();
        let later = Fence::new(backend, FencingToken::from_wire(u64::MAX)).for_lock("a");
        store.read("b", Some(&later)).await.unwrap();
        let memory = SharedMemory::new(store.clone()).with_locks(locks(&cluster)).max_attempts(5);
        assert_eq!(add_one(&memory, None, 4, async |_| {}).await.unwrap(), 5);
        assert_eq!(lines.of(WARNING), 1);
        assert!(!is_reserved(&store, "a").await);
    }
}

#[tokio::test]
async fn it_does_not_overtake_the_priority_that_it_has_found() {
    let (lines, _listening) = log::listen();
    let cluster = cluster().await;
    let store = InProcessStore::default();
    let other = locks(&cluster);
    let memory = SharedMemory::new(store.clone()).with_locks(locks(&cluster));
    Priority::take_all(&store, &["b"], b"slow", DEADLINE * 2).await.unwrap().unwrap();
    let has_passed_on = AtomicU32::new(0);
    let pass_priority_on = async {
        while !is_locked(&other, "a").await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        // Time for a wrong second run.
        tokio::time::sleep(Duration::from_millis(500)).await;
        has_passed_on.store(1, Relaxed);
        Priority::of(&store, "b").expect("transactions").give_up(&store, b"slow").await.unwrap();
        Priority::take_all(&store, &["b"], b"later", DEADLINE * 2).await.unwrap().unwrap();
    };
    let step = async |run| assert_eq!(has_passed_on.load(Relaxed), run - 1);
    let (runs, ()) = tokio::join!(add_one(&memory, None, 1, step), pass_priority_on);
    assert_eq!((runs.unwrap(), lines.of(WARNING)), (2, 0));
}

#[tokio::test]
async fn it_waits_for_the_reservation_of_another_lock_that_it_has_found_and_for_no_later_one() {
    let cluster = cluster().await;
    let store = InProcessStore::default();
    let other = locks(&cluster);
    let memory = SharedMemory::new(store.clone()).with_locks(locks(&cluster));
    let term = Fence::new(other.backend_id(), FencingToken::from_wire(1)).for_lock("leader");
    store.fetch("b", Fetch::default().under(&term).reserving(DEADLINE * 2)).await.unwrap();
    let has_written = AtomicU32::new(0);
    let write_and_reserve_again = async {
        // Time for one refused wait, and for a wrong second run.
        tokio::time::sleep(Duration::from_secs(7)).await;
        has_written.store(1, Relaxed);
        store.write("b", Change::set(b"0").under(&term)).await.unwrap();
        store.fetch("b", Fetch::default().under(&term).reserving(DEADLINE * 2)).await.unwrap();
    };
    let step = async |run| assert_eq!(has_written.load(Relaxed), run - 1);
    let (runs, ()) = tokio::join!(add_one(&memory, None, 1, step), write_and_reserve_again);
    assert_eq!(runs.unwrap(), 2);
}

#[derive(Debug)]
struct CountedCommits(InProcessStore, Arc<AtomicU32>);

#[store_wrapper(inner = self.0)]
#[async_trait]
impl Store for CountedCommits {
    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        self.1.fetch_add(1, Relaxed);
        self.0.commit(puts, operation_id).await
    }
}

#[tokio::test]
async fn a_conflict_costs_a_constant_number_of_commits() {
    let store = InProcessStore::default();
    let commits = Arc::<AtomicU32>::default();
    let memory = SharedMemory::new(CountedCommits(store.clone(), Arc::clone(&commits)));
    let keys: Vec<_> = (0..1000).map(|number| number.to_string()).collect();
    let work = async |old: Counts| {
        if old.is_empty() {
            store.write("7", Change::set(b"0")).await.unwrap();
        }
        Ok::<_, ()>(keys.iter().map(|key| (key.clone(), 1)).collect())
    };
    assert_eq!(memory.update_all(&keys).run_json(&work).await.unwrap().conflicts, 1);
    assert!(commits.load(Relaxed) <= 4, "two writes, and the priorities' beginning and end: {commits:?}");
}
