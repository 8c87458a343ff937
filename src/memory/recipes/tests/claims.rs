//! Renewed claims, writes under a claim, and delays. Time is virtual.

use std::assert_matches;
use std::future::{pending, ready};

use tokio::time::{Instant, sleep};

use super::*;
use crate::memory::{Idempotency, KeyedWrite, Strategy, Updated};
use crate::proto::redlock::LostReason;

const TTL: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct VirtualClock(Instant);

#[expect(clippy::disallowed_methods, reason = "virtual time")]
impl VirtualClock {
    fn start() -> Arc<Self> {
        Arc::new(Self(Instant::now()))
    }

    fn micros(&self) -> u64 {
        Instant::now().duration_since(self.0).as_micros() as u64
    }
}

impl Clock for VirtualClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_micros(self.micros())
    }

    fn unix_micros(&self) -> u64 {
        (1 << 50) + self.micros()
    }
}

/// A queue with the task `t`.
async fn setup() -> (Arc<FaultyStore>, SharedMemory, TaskQueue) {
    let store = FaultyStore::new();
    let memory = store.memory(true).clock(VirtualClock::start());
    let queue = TaskQueue::new(memory.clone(), "q");
    queue.add("t", b"work").await.unwrap();
    (store, memory, queue)
}

async fn append(memory: &SharedMemory, text: &str) -> Result<Updated, UpdateError> {
    let work = |old: Option<Vec<u8>>| ready(Ok::<_, !>([&old.unwrap_or_default(), text.as_bytes()].concat()));
    memory.update("index", Strategy::Optimistic, work).await
}

fn is_stale<T>(result: Result<T, UpdateError>) -> bool {
    matches!(result, Err(UpdateError::Store(StoreError::StaleClaim { .. })))
}

#[tokio::test(start_paused = true)]
async fn a_task_that_outlasts_its_claim_runs_once() {
    let (_, memory, queue) = setup().await;
    let guard = queue.acquire("slow", TTL).await.unwrap().unwrap();
    assert_eq!((&guard.claim().payload[..], guard.token().unwrap().get()), (&b"work"[..], 1));
    let work = async {
        for _ in 0..30 {
            sleep(TTL / 10).await;
            assert_eq!(queue.claim("other", TTL).await.unwrap(), None);
            append(guard.memory(), "x").await.unwrap();
        }
    };
    guard.run(work).await.unwrap();
    let (lease, fenced) = (guard.lease().clone(), guard.memory().clone());
    guard.complete().await.unwrap();
    assert_eq!((lease.lost_reason(), queue.open_tasks().await.unwrap()), (Some(LostReason::Released), 0));
    assert!(is_stale(append(&fenced, "late").await));
    assert_eq!(memory.get("index").await.unwrap().unwrap(), [b'x'; 30]);
}

#[tokio::test(start_paused = true)]
async fn only_a_guard_renews_and_dropping_it_gives_the_task_back() {
    let (_, _, queue) = setup().await;
    queue.claim("plain", TTL).await.unwrap().unwrap();
    sleep(TTL).await;
    let kept = queue.acquire("kept", TTL).await.unwrap().unwrap().keep();
    sleep(TTL / 2).await;
    assert_eq!(queue.claim("other", TTL).await.unwrap(), None);
    sleep(TTL / 2).await;
    let dropped = queue.acquire("dropped", TTL).await.unwrap().unwrap();
    assert_matches!(queue.hold(kept, TTL).await, Err(TaskError::Stale { number: 2, .. }));
    drop(dropped);
    sleep(TTL / 60).await;
    assert_eq!(queue.claim("other", TTL).await.unwrap().unwrap().number, 4);
}

#[tokio::test(start_paused = true)]
async fn an_outage_stops_the_work_before_the_task_is_free() {
    let (store, _, queue) = setup().await;
    let guard = queue.acquire("w", TTL).await.unwrap().unwrap();
    store.inject(Some(Fault::CrashAt(0)));
    guard.run(sleep(TTL / 2)).await.unwrap();
    store.inject(None);
    guard.run(sleep(TTL * 2)).await.unwrap();

    store.inject(Some(Fault::CrashAt(0)));
    let (stop, lost) = (guard.cancellation_token(), guard.run(pending::<()>()).await);
    assert_matches!(lost, Err(TaskError::Lost { reason: LostReason::Expired, .. }));
    store.inject(None);
    assert!(stop.is_cancelled() && queue.claim("other", TTL).await.unwrap().is_none());
    guard.complete().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_takeover_and_the_maximum_hold_are_signalled() {
    let (_, _, queue) = setup().await;
    let first = queue.acquire("w", TTL).await.unwrap().unwrap();
    queue.give_back(first.claim()).await.unwrap();
    let second = queue.clone().max_hold(HOUR).acquire("stuck", TTL).await.unwrap().unwrap();
    assert_matches!(first.run(sleep(TTL / 2)).await, Err(TaskError::Stale { number: 1, .. }));
    drop(first);
    second.run(sleep(HOUR - TTL)).await.unwrap();
    let lost = second.run(sleep(TTL)).await;
    assert_matches!(lost, Err(TaskError::Lost { reason: LostReason::MaxHold, .. }));
    sleep(TTL).await;
    assert_eq!(queue.claim("other", TTL).await.unwrap().unwrap().number, 3);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_acquire_confirms_its_claim_and_a_bad_ttl_claims_nothing() {
    let (_, _, queue) = setup().await;
    for ttl in [Duration::ZERO, Duration::from_millis(3), Duration::MAX] {
        let error = queue.acquire("w", ttl).await.unwrap_err();
        assert!(crate::memory::store::fault::with_causes(&error).contains("4ms to 24 days"), "{error:?}");
    }
    let call = queue.idempotent("call");
    let guard = call.acquire("w", TTL).await.unwrap().unwrap();
    guard.run(sleep(TTL * 2)).await.unwrap();
    assert_eq!(guard.keep().number, 1);
    sleep(TTL).await;
    queue.claim("other", TTL).await.unwrap().unwrap();
    assert_matches!(call.acquire("w", TTL).await, Err(TaskError::Stale { number: 1, .. }));
}

#[tokio::test(start_paused = true)]
async fn a_successor_fences_keys_that_it_never_touches() {
    let (_, memory, queue) = setup().await;
    let slow = queue.fenced(&queue.claim("slow", Duration::ZERO).await.unwrap().unwrap());
    let (keyed, put) = (Idempotency::new("write-1", "draft"), Put::set("document", b"draft"));
    assert_eq!(keyed.commit(&**slow.store(), put).await.unwrap(), KeyedWrite::Applied { version: 1 });

    // The successor arrives between the read and the write.
    let late = slow.update("index", Strategy::Optimistic, |_| async {
        queue.claim("successor", TTL).await.unwrap().unwrap();
        Ok::<_, !>(b"late".to_vec())
    });
    assert!(is_stale(late.await));
    for change in [Change::set(b"late"), Change::remove()] {
        assert!(is_stale(slow.store().write("document", change).await.map_err(Into::into)));
    }
    assert!(is_stale(slow.store().forget("document").await.map_err(Into::into)));
    assert!(is_stale(slow.get("document").await.map_err(Into::into)));
    assert!(TaskQueue::new(slow.clone(), "next").add("follow-up", b"").await.is_err());
    assert_eq!(keyed.commit(&**slow.store(), put).await.unwrap(), KeyedWrite::Applied { version: 1 });
    assert_eq!(memory.get("document").await.unwrap().unwrap(), b"draft");
    assert_eq!(memory.get("index").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn claims_of_different_tasks_and_a_lock_share_a_key() {
    let (_, memory, queue) = setup().await;
    queue.add("u", b"").await.unwrap();
    let [one, two] =
        [queue.claim("1", TTL).await, queue.claim("2", TTL).await].map(|claim| claim.unwrap().unwrap());
    let token = crate::FencingToken::from_wire(1 << 50);
    memory.store().read("index", Some(&Fence::new(BackendId::new("locks"), token))).await.unwrap();
    let (first, second) = (queue.fenced(&one), queue.fenced(&two));
    let (a, b) = tokio::join!(append(&first, "a"), append(&second, "b"));
    assert_eq!(a.unwrap().conflicts + b.unwrap().conflicts, 1);

    // A purged task has left nothing behind on the key.
    queue.complete(&one).await.unwrap();
    queue.purge(Duration::ZERO).await.unwrap();
    assert!(is_stale(append(&first, "late").await));
    queue.add(&one.task, b"").await.unwrap();
    append(queue.acquire("3", TTL).await.unwrap().unwrap().memory(), "c").await.unwrap();
    assert_eq!(memory.get("index").await.unwrap().unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_store_without_transactions_refuses_writes_under_a_claim() {
    let queue = TaskQueue::new(FaultyStore::new().memory(false), "q");
    queue.add("t", b"").await.unwrap();
    let refused = append(&queue.fenced(&queue.claim("w", TTL).await.unwrap().unwrap()), "x").await;
    assert_matches!(refused, Err(UpdateError::Store(StoreError::Unsupported { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_delayed_task_is_open_but_not_free() {
    for transactions in [true, false] {
        let queue = TaskQueue::new(FaultyStore::new().memory(transactions).clock(VirtualClock::start()), "q")
            .max_attempts(2);
        for number in 0..20 {
            assert!(queue.add_after(&format!("never-{number}"), b"", Duration::MAX).await.unwrap());
        }
        queue.add_after("later", b"", HOUR).await.unwrap();
        for number in 1..=2 {
            sleep(HOUR - TTL).await;
            let listed = queue.list_open(None, 1).await.unwrap().tasks.remove(0);
            assert!(
                listed.delayed_until.is_some() && !listed.claimed && listed.holder.is_none(),
                "{listed:?}"
            );
            assert_eq!((queue.claim("w", TTL).await.unwrap(), queue.open_tasks().await.unwrap()), (None, 21));
            sleep(TTL).await;
            let guard = queue.acquire("w", TTL).await.unwrap().unwrap();
            let claim = guard.claim().clone();
            assert_eq!((claim.task.as_str(), claim.number), ("later", number));
            guard.give_back_after(HOUR).await.unwrap();
            assert_matches!(queue.complete(&claim).await, Err(TaskError::Stale { .. }));
        }
        assert_eq!(queue.counts().await.unwrap().dead, 1, "the last attempt ends without a delay");
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_update_returns_its_first_result_after_its_claim_has_ended() {
    let (_, memory, queue) = setup().await;
    let claim = queue.claim("w", TTL).await.unwrap().unwrap();
    let fenced = queue.fenced(&claim);
    let update = |name: &str, value: &'static str| {
        let work = move |_| ready(Ok::<_, !>(value.as_bytes().to_vec()));
        fenced.update_once("index", Strategy::Optimistic, Idempotency::new(name, "request"), work)
    };
    let first = update("a", "first").await.unwrap();
    queue.give_back(&claim).await.unwrap();
    assert_eq!(update("a", "again").await.unwrap().version, first.version);
    assert!(is_stale(update("b", "late").await));
    assert_eq!(memory.get("index").await.unwrap().unwrap(), b"first");
}

#[tokio::test(start_paused = true)]
async fn only_the_latest_guard_of_a_claim_gives_it_back_by_ending() {
    let (_, _, queue) = setup().await;
    let first = queue.acquire("w", TTL).await.unwrap().unwrap();
    let second = queue.hold(first.claim().clone(), TTL).await.unwrap();
    let third = queue.hold(first.claim().clone(), TTL).await.unwrap();
    drop(first);
    assert_matches!(second.abandon().await, Err(TaskError::Stale { .. }));
    sleep(TTL * 2).await;
    assert!(third.is_held() && queue.claim("other", TTL).await.unwrap().is_none());
    third.abandon().await.unwrap();
    queue.acquire("other", TTL).await.unwrap().unwrap().abandon().await.unwrap();
    assert_eq!(queue.claim("last", TTL).await.unwrap().unwrap().number, 3);
}
