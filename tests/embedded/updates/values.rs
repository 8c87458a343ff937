//! Reservations, named fences, typed values, embeddings and expiry.

use std::assert_matches;
use std::error::Error;

use redfence::memory::{Expiry, Fetch, Revision};

use super::*;

#[tokio::test]
async fn a_locked_update_runs_once_while_optimistic_writers_wait() {
    let (cluster, store) = (cluster().await, InProcessStore::default());
    let holder = SharedMemory::new(store.clone()).with_locks(long_lease_builder(&cluster).build().unwrap());
    let waiting = &SharedMemory::new(store.clone());
    let non_waiting = &SharedMemory::new(store).lock_timeout(Duration::ZERO);
    let mut waiters = JoinSet::new();
    let updated = holder.update(KEY, Strategy::Locked, |value| {
        let waiting = waiting.clone();
        waiters.spawn(async move { waiting.update(KEY, Strategy::Optimistic, plus_one).await });
        async move {
            let refused = non_waiting.update(KEY, Strategy::Optimistic, plus_one).await.unwrap_err();
            assert!(matches!(refused, UpdateError::Reserved) && refused.is_retryable(), "{refused:?}");
            plus_one(value).await
        }
    });
    assert_eq!(updated.await.unwrap().version, 1);
    let versions: Vec<_> =
        waiters.join_all().await.into_iter().map(|updated| updated.unwrap().version).collect();
    assert_eq!(versions, [2]);

    for result in [Ok(Edit::Keep), Err("failed")] {
        let ended = holder.update(KEY, Strategy::Locked, |_| async { result.clone() }).await;
        assert_eq!(ended.is_ok(), result.is_ok());
        non_waiting.update(KEY, Strategy::Optimistic, plus_one).await.expect("the reservation was cleared");
    }
}

#[tokio::test]
async fn a_lease_fences_only_the_earlier_leases_of_its_own_lock() {
    let (cluster, store) = (cluster().await, InProcessStore::default());
    let locks = long_lease_builder(&cluster).build().unwrap();
    let fence = async |name| locks.run(name, |lease| async move { lease.fence().unwrap() }).await.unwrap();
    let guarding = fence("all documents").await;
    let mut unrelated = fence("unrelated").await;
    while unrelated.token <= guarding.token {
        unrelated = fence("unrelated").await;
    }
    let successor = fence("all documents").await;
    for key in ["a", "b"] {
        let write = async || store.write(key, Change::set(b"1").under(&guarding)).await.unwrap();
        store.read(key, Some(&unrelated)).await.unwrap();
        assert_eq!(write().await, Written::Applied { version: 1 });
        store.read(key, Some(&successor)).await.unwrap();
        assert_eq!(write().await, Written::Fenced { seen: successor.token });
    }
}

#[tokio::test]
async fn a_key_that_is_a_reserved_lock_name_works_with_every_strategy() {
    let cluster = cluster().await;
    let memory = SharedMemory::new(InProcessStore::default())
        .with_locks(long_lease_builder(&cluster).build().unwrap());
    for (strategy, expected) in [(Strategy::Optimistic, 1), (Strategy::Locked, 2)] {
        let counter = memory.json::<u64>("redfence:x").strategy(strategy);
        let increment = tokio::spawn(async move { counter.update(|count| count.unwrap_or(0) + 1).await });
        assert_eq!(increment.await.unwrap().unwrap(), expected);
    }
}

#[tokio::test]
async fn a_typed_update_runs_under_the_lock_that_its_caller_holds() {
    let cluster = cluster().await;
    let locks = long_lease_builder(&cluster).build().unwrap();
    let memory = SharedMemory::new(InProcessStore::default()).with_locks(locks.clone());
    let counter = memory.json::<u64>(KEY).strategy(Strategy::Locked);
    let mut fences = Vec::new();
    for expected in [1, 2] {
        let guard = locks.lock(KEY).await.unwrap();
        let fenced = counter.clone().under(&guard.to_fence());
        let increment = tokio::spawn(async move { fenced.update(|count| count.unwrap_or(0) + 1).await });
        assert_eq!(increment.await.unwrap().unwrap(), expected);
        fences.push(guard.to_fence());
        guard.release().await;
    }
    let late = counter.clone().under(&fences[0]).update(|_| 100).await;
    assert_matches!(late, Err(UpdateError::Fenced { .. }));
    let late = counter.clone().under(&fences[0]).get().await;
    assert_matches!(late, Err(UpdateError::Fenced { .. }));
    assert_eq!(counter.get().await.unwrap(), Some(2));
}

#[tokio::test]
async fn a_typed_update_refuses_to_drop_a_field() {
    #[derive(Debug, serde::Serialize, serde::Deserialize)]
    struct Plan {
        step: u64,
    }
    let memory = SharedMemory::new(InProcessStore::default());
    let whole = memory.json::<serde_json::Value>(KEY);
    let stored = whole.update(|_| serde_json::json!({ "step": 1, "owner": "ada" })).await.unwrap();
    let typed = memory.json::<Plan>(KEY);
    let refused = typed.update(|_| Plan { step: 2 }).await;
    assert_matches!(&refused, Err(UpdateError::Json { source, .. }) if source.to_string().contains(".owner"));
    assert_eq!(typed.get().await.unwrap().unwrap().step, 1);
    assert_eq!(whole.get().await.unwrap(), Some(stored));
}

#[tokio::test]
async fn a_typed_update_that_fails_leaves_the_value() {
    let memory = SharedMemory::new(InProcessStore::default());
    let price = memory.json::<f64>("price");
    assert_eq!(price.get().await.unwrap(), None);
    price.update(|_| 1.5).await.unwrap();
    assert_matches!(price.update(|_| f64::NAN).await, Err(UpdateError::Json { .. }));
    assert_matches!(price.try_update(|_| async { Err("no") }).await, Err(UpdateError::Work("no")));
    let mistyped = memory.json::<String>("price").update(Option::unwrap_or_default).await.unwrap_err();
    assert!(mistyped.to_string().contains("\"price\"") && !mistyped.is_retryable(), "{mistyped}");
    assert_eq!(price.get().await.unwrap(), Some(1.5));
}

#[tokio::test]
async fn an_update_keeps_embeddings_and_expiry_unless_it_revises_them() {
    let memory = SharedMemory::new(InProcessStore::default());
    let revise = async |revision: Revision| {
        let work = |_| async { Ok::<_, !>(revision.clone()) };
        memory.revise(KEY, Strategy::Optimistic, work).await.unwrap();
    };
    let metadata = async || match memory.store().fetch(KEY, Fetch::default().with_embeddings()).await.unwrap()
    {
        Read::Value { value: entry, .. } => (entry.embeddings, entry.expires_at),
        other => panic!("{other:?}"),
    };
    let embeddings = vec![vec![1.0, 0.0]];
    revise(
        Revision::set("1").embeddings(embeddings.clone()).expiry(Expiry::After(Duration::from_secs(3600))),
    )
    .await;
    let deadline = metadata().await.1.expect("it expires");
    memory.update(KEY, Strategy::Optimistic, plus_one).await.unwrap();
    assert_eq!(metadata().await, (embeddings, Some(deadline)));
    revise(Revision::set("3").embeddings(Vec::new()).expiry(Expiry::Never)).await;
    assert_eq!(metadata().await, (Vec::new(), None));
}

#[tokio::test]
async fn run_fallible_returns_the_error_of_the_work_or_of_the_lock() {
    let cluster = cluster().await;
    let locks = long_lease_builder(&cluster).build().unwrap();
    let parse = async |name, text: &str| -> Result<u8, Box<dyn Error>> {
        locks.run_fallible(name, |_| async { Ok(text.parse()?) }).await
    };
    assert!(parse(KEY, "x").await.unwrap_err().is::<std::num::ParseIntError>());
    assert!(parse("", "7").await.unwrap_err().is::<redfence::RunError>());
    assert_eq!(parse(KEY, "7").await.unwrap(), 7);
}

/// The input of the last of three queued updates, if the second is `second`.
async fn input_after(memory: &SharedMemory, second: impl Future) -> Option<Vec<u8>> {
    let mut input = None;
    let last = memory.update(KEY, Strategy::Optimistic, |value| {
        input = value;
        async { Ok::<_, !>(Edit::Keep) }
    });
    let first = memory.update(KEY, Strategy::Optimistic, plus_one);
    futures_util::future::join3(first, second, last).await.2.expect("in this process");
    input
}

#[tokio::test]
async fn a_value_that_expires_as_it_is_written_is_not_passed_on() {
    let memory = SharedMemory::new(InProcessStore::default());
    let past = Expiry::At(std::time::UNIX_EPOCH + Duration::from_secs(1));
    let expired = |_| async { Ok::<_, !>(Revision::set("7").expiry(past)) };
    assert_eq!(input_after(&memory, memory.revise(KEY, Strategy::Optimistic, expired)).await, None);
}

#[tokio::test]
async fn a_repeated_idempotent_update_neither_inherits_nor_passes_on_a_value() {
    let (memory, name) =
        (SharedMemory::new(InProcessStore::default()), redfence::memory::Idempotency::new("n", "r"));
    memory.update_once(KEY, Strategy::Optimistic, name, plus_one).await.unwrap();
    let again =
        memory.update_once(KEY, Strategy::Optimistic, name, |_| async { Err::<Edit, _>("ran again") });
    let again = async { assert_eq!(again.await.unwrap().version, 1) };
    assert_eq!(parse_count(input_after(&memory, again).await), 2);
}
