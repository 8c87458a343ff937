//! Optimistic updates with lost replies, exhausted attempts and failing functions.

use std::assert_matches;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use async_trait::async_trait;
use redfence_testing::store_wrapper;

use super::super::{Change, InProcessStore, Written};
use super::*;

fn parse_count(value: Option<Vec<u8>>) -> u64 {
    value.map_or(0, |text| String::from_utf8(text).unwrap().parse().unwrap())
}

async fn plus_one(value: Option<Vec<u8>>) -> Result<Vec<u8>, !> {
    tokio::task::yield_now().await;
    Ok((parse_count(value) + 1).to_string().into_bytes())
}

/// A store that randomly loses a third of its write requests, and the replies to another third.
#[derive(Debug, Default)]
struct LossyStore {
    store: InProcessStore,
    writes: AtomicU32,
    rng: Mutex<fastrand::Rng>,
}

#[store_wrapper(inner = self.store)]
#[async_trait]
impl Store for LossyStore {
    async fn write(&self, key: &str, change: Change<'_>) -> Result<Written<Vec<u8>>, StoreError> {
        self.writes.fetch_add(1, Ordering::Relaxed);
        let lost = self.rng.lock().unwrap().u8(..3);
        let reply = if lost == 1 { None } else { Some(self.store.write(key, change).await?) };
        match (lost, reply) {
            (0, Some(reply)) => Ok(reply),
            _ => Err(StoreError::Unknown { store: "lossy".to_owned(), source: "lost".into() }),
        }
    }
}

#[tokio::test]
async fn lost_replies_neither_lose_nor_duplicate_an_update() {
    let memory = SharedMemory::new(LossyStore {
        rng: Mutex::new(fastrand::Rng::with_seed(7)),
        ..LossyStore::default()
    });
    let memory = SharedMemory { limits: UpdateLimits { resends: 100, ..memory.limits }, ..memory };
    let memory = memory.backoff(Duration::from_micros(10), Duration::from_micros(10));
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let memory = memory.clone();
        tasks.spawn(async move {
            for _ in 0..50 {
                memory.update("n", Strategy::Optimistic, plus_one).await.unwrap();
            }
        });
    }
    tasks.join_all().await;
    assert_eq!(parse_count(memory.get("n").await.unwrap()), 200);
}

#[tokio::test]
async fn a_write_that_never_gets_a_reply_has_an_unknown_outcome() {
    #[derive(Debug)]
    struct UnresponsiveStore(InProcessStore);
    #[store_wrapper(inner = self.0)]
    #[async_trait]
    impl Store for UnresponsiveStore {
        async fn write(&self, _: &str, _: Change<'_>) -> Result<Written<Vec<u8>>, StoreError> {
            Err(StoreError::Unknown { store: "silent".to_owned(), source: "nothing".into() })
        }
    }
    let memory = SharedMemory::new(UnresponsiveStore(InProcessStore::default()));
    let memory = memory.backoff(Duration::from_micros(10), Duration::from_micros(10));
    let error = memory.update("n", Strategy::Optimistic, plus_one).await.unwrap_err();
    assert_matches!(error, UpdateError::Unknown { .. });
}

#[tokio::test]
async fn conflicts_end_at_max_attempts_and_write_nothing() {
    let memory = SharedMemory::new(InProcessStore::default()).max_attempts(3);
    let store = Arc::clone(memory.store());
    let tried = AtomicU32::new(0);
    let error = memory
        .update("n", Strategy::Optimistic, |_| {
            tried.fetch_add(1, Ordering::Relaxed);
            let store = Arc::clone(&store);
            async move {
                store.write("n", Change::set(b"7")).await.unwrap();
                Ok::<_, !>(b"mine".to_vec())
            }
        })
        .await
        .unwrap_err();
    assert_matches!(error, UpdateError::Conflicts { attempts: 3 });
    assert_eq!((parse_count(memory.get("n").await.unwrap()), tried.into_inner()), (7, 3));
}

#[tokio::test]
async fn work_that_fails_or_changes_nothing_writes_nothing() {
    let memory = SharedMemory::new(InProcessStore::default());
    let failed = memory.update("n", Strategy::Optimistic, |_| async { Err::<Edit, _>("no") }).await;
    assert_matches!(failed, Err(UpdateError::Work("no")));
    memory.update("n", Strategy::Optimistic, plus_one).await.unwrap();
    let kept = memory.update("n", Strategy::Optimistic, |_| async { Ok::<_, !>(Edit::Keep) }).await;
    assert_eq!(kept.unwrap().version, 1);
    let removed = memory.update("n", Strategy::Optimistic, |_| async { Ok::<_, !>(Edit::Remove) }).await;
    assert_eq!((removed.unwrap().version, memory.get("n").await.unwrap()), (2, None));
}

#[tokio::test]
async fn only_an_update_that_takes_the_lock_needs_locks() {
    let memory = SharedMemory::new(InProcessStore::default());
    let error = memory.update("n", Strategy::Locked, plus_one).await.unwrap_err();
    assert_matches!(error, UpdateError::NoLocks);
    // The adaptive strategy needs locks only after repeated conflicts.
    memory.update("n", Strategy::Adaptive, plus_one).await.unwrap();
}

#[test]
fn concurrent_updates_without_a_conflict_need_no_timers() {
    let memory = SharedMemory::new(InProcessStore::default());
    let refuse = async |_| Err::<Vec<u8>, _>("refused");
    let both = futures_util::future::join(
        memory.update("count", Strategy::Optimistic, plus_one),
        memory.update("count", Strategy::Optimistic, refuse),
    );
    let (written, refused) = tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(both);
    assert_eq!(written.unwrap().conflicts, 0);
    assert_matches!(refused, Err(UpdateError::Work("refused")));
}

#[tokio::test]
async fn an_update_waits_for_a_priority_but_does_not_fail_of_it() {
    let memory = SharedMemory::new(InProcessStore::default());
    let store = &**memory.store();
    let priority = crate::memory::Priority::of(store, "n").unwrap();
    let take = || priority.try_take(store, "n", b"slow", Duration::from_secs(3600));
    assert!(take().await.unwrap());
    let mut update = std::pin::pin!(memory.update("n", Strategy::Adaptive, plus_one));
    assert!(tokio::time::timeout(Duration::from_millis(50), &mut update).await.is_err());
    priority.give_up(store, b"slow").await.unwrap();
    assert_eq!(update.await.unwrap().conflicts, 0);

    assert!(take().await.unwrap());
    let impatient = memory.clone().lock_timeout(Duration::from_millis(10));
    let name = crate::memory::Idempotency::new("a", "b");
    assert_eq!(impatient.update("n", Strategy::Optimistic, plus_one).await.unwrap().version, 2);
    assert_eq!(impatient.update_once("n", Strategy::Optimistic, name, plus_one).await.unwrap().version, 3);
}
