//! Updates report the correct outcome despite lost replies, ended leases and repeated calls.

use std::assert_matches;
use std::sync::atomic::AtomicBool;

use redfence::lock::clock::SystemClock;
use redfence::memory::recipes::{Budget, BudgetError};
use redfence::memory::{
    Capabilities, Committed, Entry, Fetch, Idempotency, KeyedWrite, Operation, Put, REMEMBERED,
};
use redfence::{FencingToken, RunError};
use redfence_testing::store_wrapper;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::*;

/// A store that applies the first commit, waits for the test's action, and then loses the reply.
#[derive(Debug, Default)]
struct LostReplyStore {
    inner: InProcessStore,
    used: AtomicBool,
    applied: Notify,
    resume: Notify,
    reservations: AtomicU32,
}

impl LostReplyStore {
    async fn before_reply_is_lost(&self, act: impl Future<Output = ()>) {
        self.applied.notified().await;
        act.await;
        self.resume.notify_one();
    }
}

#[store_wrapper(inner = self.inner)]
#[async_trait::async_trait]
impl Store for LostReplyStore {
    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        let committed = self.inner.commit(puts, operation_id).await?;
        if !matches!(committed, Committed::Applied { .. }) || self.used.swap(true, Ordering::Relaxed) {
            return Ok(committed);
        }
        self.applied.notify_one();
        self.resume.notified().await;
        Err(StoreError::Unknown { store: "test".to_owned(), source: "the reply was lost".into() })
    }
    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }
    async fn fetch(&self, key: &str, options: Fetch<'_>) -> Result<Read<Entry>, StoreError> {
        self.reservations.fetch_add(u32::from(options.reserve > Some(Duration::ZERO)), Ordering::Relaxed);
        self.inner.fetch(key, options).await
    }
}

/// A clock that skips an hour when `jump` is cancelled, which ends every lease.
#[derive(Debug, Default)]
struct JumpingClock {
    clock: SystemClock,
    jump: CancellationToken,
}

impl Clock for JumpingClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_micros(
            self.clock.now().as_micros() + u64::from(self.jump.is_cancelled()) * 3_600_000_000,
        )
    }

    fn unix_micros(&self) -> u64 {
        self.clock.unix_micros()
    }

    fn sleep(&self, span: Duration) -> redfence::lock::clock::SleepFuture {
        let jump = if self.jump.is_cancelled() { CancellationToken::new() } else { self.jump.clone() };
        Box::pin(async move { _ = tokio::time::timeout(span, jump.cancelled()).await })
    }
}

/// Rewrites the value 1, so that a second increment would show.
async fn rewrite(store: &InProcessStore, times: usize) {
    for _ in 0..times {
        store.write(KEY, Change::set(b"1")).await.expect("in this process");
    }
}

#[tokio::test]
async fn a_lost_reply_is_resolved_within_the_window_and_unknown_beyond_it() {
    let cluster = cluster().await;
    let locks = long_lease_builder(&cluster).build().unwrap();
    for strategy in [Strategy::Optimistic, Strategy::Locked] {
        for (writes, expected) in [(REMEMBERED - 1, Ok(1)), (REMEMBERED, Err(("unknown", false)))] {
            let store = Arc::new(LostReplyStore::default());
            let memory = SharedMemory::shared(store.clone()).with_locks(locks.clone());
            let others = store.before_reply_is_lost(async {
                rewrite(&store.inner, writes).await;
                let newer = Fence::new(locks.backend_id(), FencingToken::from_wire(1 << 62));
                store.read(KEY, Some(&newer)).await.unwrap();
            });
            let (updated, ()) = tokio::join!(memory.update(KEY, strategy, plus_one), others);
            let outcome =
                updated.map(|updated| updated.version).map_err(|error| (error.kind(), error.is_retryable()));
            assert_eq!((outcome, parse_count(memory.get(KEY).await.unwrap())), (expected, 1), "{strategy}");
        }
    }
}

/// The operation ID expires before the write is resent, so the write conflicts with its own first copy.
#[tokio::test]
async fn a_lost_reply_is_unknown_once_its_operation_may_have_expired() {
    for recipe in [false, true] {
        let (clock, store) = (Arc::new(JumpingClock::default()), Arc::new(LostReplyStore::default()));
        let memory = SharedMemory::shared(store.clone()).clock(clock.clone());
        let expiry = store.before_reply_is_lost(async {
            let value = SharedMemory::new(store.inner.clone()).get(KEY).await.unwrap().unwrap();
            store.inner.forget(KEY).await.unwrap();
            store.inner.write(KEY, Change::set(&value)).await.unwrap();
            clock.jump.cancel();
        });
        let unknown = async {
            if !recipe {
                let updated = memory.update(KEY, Strategy::Optimistic, plus_one).await;
                return matches!(updated, Err(UpdateError::Unknown { .. }));
            }
            let opened = Budget::new(memory.clone(), KEY).open(10).await;
            matches!(opened, Err(BudgetError::Memory(error)) if matches!(*error, UpdateError::Unknown { .. }))
        };
        assert!(tokio::join!(unknown, expiry).0, "recipe: {recipe}");
    }
}

#[tokio::test]
async fn a_write_in_flight_is_resolved_when_its_lease_ends() {
    let (cluster, clock, store) =
        (cluster().await, Arc::new(JumpingClock::default()), Arc::new(LostReplyStore::default()));
    let locks = long_lease_builder(&cluster).clock(clock.clone()).build().unwrap();
    let memory = SharedMemory::shared(store.clone()).with_locks(locks).max_attempts(1);
    let expiry = store.before_reply_is_lost(async { clock.jump.cancel() });
    let (updated, ()) = tokio::join!(memory.update(KEY, Strategy::Locked, plus_one), expiry);
    assert_eq!(updated.unwrap().version, 1);
}

#[tokio::test]
async fn work_that_outlasts_its_lease_without_yielding_is_lost() {
    let (cluster, clock) = (cluster().await, Arc::new(JumpingClock::default()));
    let locks = long_lease_builder(&cluster).clock(clock.clone()).build().unwrap();
    let ended = locks.run(KEY, |_| async { clock.jump.cancel() }).await;
    assert_matches!(ended, Err(RunError::Lost { .. }));
}

#[tokio::test]
async fn an_idempotency_key_outlasts_the_window_and_belongs_to_one_request() {
    let store = Arc::new(LostReplyStore::default());
    let memory = SharedMemory::shared(store.clone());
    let name = Idempotency::new("order 7", "add 1");
    let others = store.before_reply_is_lost(rewrite(&store.inner, REMEMBERED + 6));
    let (first, ()) = tokio::join!(memory.update_once(KEY, Strategy::Optimistic, name, plus_one), others);
    assert_eq!(first.unwrap().version, 1);

    let elsewhere = SharedMemory::new(store.inner.clone());
    let again =
        elsewhere.update_once(KEY, Strategy::Optimistic, name, |_| async { Err::<Edit, _>("ran again") });
    assert_eq!(again.await.unwrap().version, 1);
    let other = Idempotency::new("order 7", "add 2");
    let reused = elsewhere.update_once(KEY, Strategy::Optimistic, other, plus_one).await;
    assert_matches!(reused, Err(UpdateError::KeyReused));
    assert_eq!(parse_count(memory.get(KEY).await.unwrap()), 1);
}

#[tokio::test]
async fn a_cancelled_attempt_is_refused_and_another_may_follow() {
    let (store, put) = (InProcessStore::default(), Put::set(KEY, b"1"));
    let [first, second, third] = [b"a", b"b", b"c"].map(|lease| Idempotency::new("n", "r").attempt(lease));
    for attempt in [first, second] {
        assert_eq!(attempt.cancel(&store, KEY).await.unwrap(), None);
    }
    for attempt in [first, second] {
        assert_eq!(attempt.commit(&store, put).await.unwrap(), KeyedWrite::Cancelled);
    }
    let applied = KeyedWrite::Applied { version: 1 };
    assert_eq!(third.commit(&store, put).await.unwrap(), applied);
    assert_eq!(third.cancel(&store, KEY).await.unwrap(), Some(applied));
}

#[tokio::test]
async fn an_unconditional_write_replays_its_version_beyond_the_window() {
    let (store, name) = (InProcessStore::default(), Idempotency::new("n", "r"));
    for writes in [2, REMEMBERED] {
        rewrite(&store, writes).await;
        assert_eq!(
            name.commit(&store, Put::set(KEY, b"x")).await.unwrap(),
            KeyedWrite::Applied { version: 3 }
        );
    }
}

#[tokio::test]
async fn a_reservation_is_renewed_while_the_work_runs() {
    let (cluster, clock, store) =
        (cluster().await, Arc::new(JumpingClock::default()), Arc::new(LostReplyStore::default()));
    let memory = SharedMemory::shared(store.clone())
        .with_locks(long_lease_builder(&cluster).build().unwrap())
        .clock(clock.clone());
    let update = memory.update(KEY, Strategy::Locked, |_| async {
        clock.jump.cancel();
        while store.reservations.load(Ordering::Relaxed) < 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok::<_, !>(Edit::Keep)
    });
    let updated = tokio::time::timeout(DEADLINE, update).await.expect("a renewal");
    assert_eq!(updated.unwrap().fenced, 0);
}
