//! An update of several keys writes all of them or none, and only from values that are still current.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use redfence::lock::clock::Clock;
use redfence::memory::recipes::TaskQueue;
use redfence::memory::{
    BackendId, Capabilities, Change, Committed, Edit, Fence, Fetch, Idempotency, InProcessStore, Operation,
    Priority, Put, REMEMBERED, SharedMemory, Store, StoreError, UpdateError,
};
use redfence::{FencingToken, Timestamp};
use redfence_testing::store_wrapper;

const KEYS: [&str; 2] = ["a", "b"];

type Balances = BTreeMap<String, i64>;

async fn move_ten(mut balances: Balances) -> Result<Balances, &'static str> {
    *balances.entry("a".into()).or_default() -= 10;
    *balances.entry("b".into()).or_default() += 10;
    Ok(balances)
}

async fn balances(memory: &SharedMemory) -> [Option<i64>; 2] {
    [memory.json("a").get().await.expect("a number"), memory.json("b").get().await.expect("a number")]
}

fn fence(token: u64) -> Fence {
    Fence::new(BackendId::new("test"), FencingToken::from_wire(token)).for_lock("accounts")
}

#[tokio::test]
async fn no_result_counts_if_a_key_has_changed_since_it_was_read() {
    let first_results = [Ok(Balances::from([("a".into(), 1)])), Ok(Balances::new()), Err("too little")];
    for first_result in first_results {
        let memory = SharedMemory::new(InProcessStore::default());
        let runs = AtomicU32::new(0);
        let work = async |old| {
            if runs.fetch_add(1, Relaxed) > 0 {
                return move_ten(old).await;
            }
            memory.store().write("b", Change::set(b"1")).await.unwrap();
            first_result.clone()
        };
        assert_eq!(memory.update_all(KEYS).run_json(&work).await.unwrap().conflicts, 1);
        assert_eq!(balances(&memory).await, [Some(-10), Some(11)]);
    }
}

#[tokio::test]
async fn a_value_moves_to_another_key() {
    let memory = SharedMemory::new(InProcessStore::default());
    memory.store().write("a", Change::set(b"7")).await.unwrap();
    let rename = async |old: BTreeMap<String, Vec<u8>>| {
        Ok::<_, ()>(BTreeMap::from([("a".into(), Edit::Remove), ("b".into(), Edit::Set(old["a"].clone()))]))
    };
    let shared = memory.clone();
    tokio::spawn(async move { shared.update_all(KEYS).run(rename).await }).await.unwrap().unwrap();
    assert_eq!(balances(&memory).await, [None, Some(7)]);
}

#[tokio::test]
async fn a_later_holder_of_either_key_stops_the_update() {
    for taken in KEYS {
        let memory = SharedMemory::new(InProcessStore::default());
        let work = async |old| {
            memory.store().read(taken, Some(&fence(2))).await.unwrap();
            move_ten(old).await
        };
        let refused = memory.update_all(KEYS).under(&fence(1)).run_json(&work).await;
        assert_matches!(&refused, Err(UpdateError::Fenced { key, .. }) if key == taken);
        assert_eq!(balances(&memory).await, [None, None]);
    }
}

#[tokio::test]
async fn a_repetition_is_confirmed_even_after_the_claim_has_ended() {
    let memory = SharedMemory::new(InProcessStore::default());
    let queue = TaskQueue::new(memory.clone(), "payments");
    queue.add("rent", b"").await.unwrap();
    let claim = queue.claim("worker", Duration::from_secs(600)).await.unwrap().unwrap();
    let claimed = queue.fenced(&claim);
    let pay = async |name: &str, request: &str| {
        claimed.update_all(KEYS).idempotent(Idempotency::new(name, request)).run_json(move_ten).await
    };
    pay("first", "10").await.unwrap();
    assert_matches!(pay("first", "20").await, Err(UpdateError::KeyReused));
    queue.complete(&claim).await.unwrap();
    pay("first", "10").await.unwrap();
    assert_matches!(pay("second", "10").await, Err(UpdateError::Store(StoreError::StaleClaim { .. })));
    assert_eq!(balances(&memory).await, [Some(-10), Some(10)]);
}

#[tokio::test]
async fn a_reservation_of_one_key_holds_back_all() {
    let memory = SharedMemory::new(InProcessStore::default()).lock_timeout(Duration::ZERO);
    let holder = fence(1);
    let reserving = Fetch::default().under(&holder).reserving(Duration::from_secs(600));
    memory.store().fetch("b", reserving).await.unwrap();
    assert_matches!(memory.update_all(KEYS).run_json(move_ten).await, Err(UpdateError::Reserved));
    assert_eq!(balances(&memory).await, [None, None]);
}

#[tokio::test]
async fn bad_input_and_a_failed_function_write_nothing() {
    let memory = SharedMemory::new(InProcessStore::default());
    for keys in [vec![], vec!["a"]] {
        let refused = memory.update_all(keys).run_json(move_ten).await;
        assert_matches!(refused, Err(UpdateError::Store(StoreError::Invalid { .. })));
    }
    let update = memory.update_all(KEYS);
    assert_matches!(update.run_json(async |_: Balances| Err("no")).await, Err(UpdateError::Work("no")));
    let not_a_number = async |_| Ok::<_, ()>(BTreeMap::from([("a".into(), 1.0), ("b".into(), f64::NAN)]));
    assert_matches!(update.run_json(not_a_number).await, Err(UpdateError::Json { .. }));
    assert_eq!(balances(&memory).await, [None, None]);
}

/// The version of each key's priority, which counts its renewals.
async fn priorities(store: &dyn Store) -> [Option<u64>; 2] {
    let version = async |key| {
        let priority = Priority::of(store, key).expect("transactions");
        priority.holder(store).await.expect("in this process").map(|holder| holder.version)
    };
    [version("a").await, version("b").await]
}

/// Follows Tokio's virtual time.
#[derive(Debug)]
struct PausedClock(tokio::time::Instant);

impl Clock for PausedClock {
    fn now(&self) -> Timestamp {
        Timestamp::ORIGIN + self.0.elapsed()
    }

    fn unix_micros(&self) -> u64 {
        0
    }
}

#[tokio::test(start_paused = true)]
#[allow(clippy::disallowed_methods, reason = "virtual time")]
async fn a_slow_update_has_all_priorities_from_its_conflict_until_it_ends_in_any_way() {
    let run = Duration::from_secs(15);
    for end in ["success", "failure", "cancellation"] {
        let store = InProcessStore::default();
        let memory =
            SharedMemory::new(store.clone()).clock(Arc::new(PausedClock(tokio::time::Instant::now())));
        let seen = Mutex::new(Vec::new());
        let work = async |old: Balances| {
            tokio::time::sleep(run).await;
            let held = priorities(&store).await;
            seen.lock().unwrap().push(held);
            match end {
                _ if old.is_empty() => _ = store.write("b", Change::set(b"1")).await.unwrap(),
                "failure" => return Err("too little"),
                "cancellation" => std::future::pending().await,
                _ => {}
            }
            move_ten(old).await
        };
        let ended = tokio::time::timeout(3 * run, memory.update_all(KEYS).run_json(&work)).await;
        assert_eq!(matches!(ended, Ok(Ok(_))), end == "success");
        assert_eq!(*seen.lock().unwrap(), [[None; 2], [Some(5); 2]], "{end}");
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(priorities(&store).await, [None; 2], "{end}");
    }
}

#[tokio::test(start_paused = true)]
#[allow(clippy::disallowed_methods, reason = "virtual time")]
async fn priorities_are_renewed_while_the_update_waits_behind_a_reservation() {
    let run = Duration::from_secs(15);
    let store = InProcessStore::default();
    let memory = SharedMemory::new(store.clone()).clock(Arc::new(PausedClock(tokio::time::Instant::now())));
    let work = async |old| {
        tokio::time::sleep(run).await;
        store.write("a", Change::set(b"1")).await.unwrap();
        store.fetch("b", Fetch::default().under(&fence(1)).reserving(run * 100)).await.unwrap();
        move_ten(old).await
    };
    let update = memory.update_all(KEYS);
    tokio::select! {
        ended = update.run_json(&work) => panic!("{ended:?}"),
        () = async {
            tokio::time::sleep(run * 2).await;
            assert_eq!(priorities(&store).await, [Some(5); 2]);
        } => {}
    }
}

#[tokio::test(start_paused = true)]
#[allow(clippy::disallowed_methods, reason = "virtual time")]
async fn a_lock_holder_waits_for_no_priority() {
    let store = InProcessStore::default();
    let memory = SharedMemory::new(store.clone()).clock(Arc::new(PausedClock(tokio::time::Instant::now())));
    Priority::take_all(&store, &KEYS, b"other", Duration::from_secs(3600)).await.unwrap().unwrap();
    let work = async |old: Balances| {
        if old.is_empty() {
            store.write("b", Change::set(b"1")).await.unwrap();
        }
        move_ten(old).await
    };
    let fence = fence(1);
    let update = memory.update_all(KEYS).under(&fence);
    let updated =
        tokio::time::timeout(Duration::from_secs(1), update.run_json(&work)).await.expect("no wait");
    assert_eq!(updated.unwrap().conflicts, 1);
}

#[derive(Debug, Default)]
struct WithoutTransactions(InProcessStore);

#[store_wrapper(inner = self.0)]
#[async_trait]
impl Store for WithoutTransactions {}

#[tokio::test]
async fn a_store_without_transactions_says_so() {
    let memory = SharedMemory::new(WithoutTransactions::default());
    let refused = memory.update_all(KEYS).idempotent(Idempotency::new("once", "")).run_json(move_ten).await;
    assert_matches!(refused, Err(UpdateError::Store(StoreError::Unsupported { .. })));
    assert_eq!(balances(&memory).await, [None, None]);
}

/// Loses the reply to the first commit, and then writes the keys this many times.
#[derive(Debug)]
struct LostReply(InProcessStore, Mutex<Option<[usize; 2]>>);

#[store_wrapper(inner = self.0)]
#[async_trait]
impl Store for LostReply {
    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        let committed = self.0.commit(puts, operation_id).await;
        let Some(writes) = self.1.lock().expect("no panic").take() else { return committed };
        for key in KEYS.into_iter().zip(writes).flat_map(|(key, count)| std::iter::repeat_n(key, count)) {
            self.0.write(key, Change::set(b"0")).await?;
        }
        Err(StoreError::Unknown { store: "test".to_owned(), source: "no reply".into() })
    }
}

#[tokio::test]
async fn a_lost_reply_is_unknown_once_the_written_key_has_forgotten_the_update() {
    for (writes, outcome) in [(1, Ok(0)), (REMEMBERED, Err("unknown"))] {
        let memory = SharedMemory::new(LostReply(InProcessStore::default(), Mutex::new(Some([1, writes]))));
        let only_b = async |_| Ok::<_, ()>(Balances::from([("b".into(), 10)]));
        let updated = memory.update_all(KEYS).run_json(only_b).await;
        assert_eq!(updated.map(|updated| updated.conflicts).map_err(|error| error.kind()), outcome);
        assert_eq!(balances(&memory).await, [Some(0), Some(0)]);
    }
}
