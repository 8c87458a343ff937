//! Names that are purged and added again.

use std::assert_matches;

use super::*;
use crate::memory::Query;

async fn claim(queue: &TaskQueue) -> Claim {
    queue.claim("w", Duration::ZERO).await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn no_claim_of_a_purged_task_passes_as_a_later_one() {
    for transactions in [true, false] {
        let queue = TaskQueue::new(FaultyStore::new().memory(transactions), "q");
        let mut ended = Vec::new();
        for _ in 0..3 {
            queue.add("customer-7", b"").await.unwrap();
            for _ in 0..2 {
                let current = claim(&queue).await;
                for old in &ended {
                    assert_matches!(queue.complete(old).await, Err(TaskError::Stale { .. }), "{old:?}");
                }
                ended.push(current);
            }
            queue.complete(ended.last().unwrap()).await.unwrap();
            assert_eq!(queue.purge(Duration::ZERO).await.unwrap().purged, 1);
        }
        queue.add("customer-8", b"").await.unwrap();
        assert_eq!(claim(&queue).await.number, 1, "a new name is not affected");
    }
}

#[tokio::test(start_paused = true)]
async fn the_memory_of_a_dead_claim_does_not_match_the_new_record() {
    let queue = TaskQueue::new(FaultyStore::new().memory(true), "q").max_attempts(1);
    queue.add("t", b"").await.unwrap();
    let old = queue.fenced(&claim(&queue).await);
    let write = async || old.store().write("result", Change::set(b"old")).await;
    // This remembers the record's version.
    write().await.unwrap();
    assert_eq!(queue.purge_dead(Duration::ZERO).await.unwrap().purged, 1);
    queue.add("t", b"").await.unwrap();
    assert_matches!(write().await, Err(StoreError::StaleClaim { .. }));
    claim(&queue).await;
    assert_matches!(write().await, Err(StoreError::StaleClaim { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_task_that_is_added_again_has_all_its_attempts() {
    for limit in [3, 40] {
        let queue = TaskQueue::new(FaultyStore::new().memory(true), "q").max_attempts(limit);
        for _ in 0..2 {
            queue.add("t", b"").await.unwrap();
            assert_eq!(queue.list_open(None, 1).await.unwrap().tasks[0].claims, 0);
            for _ in 0..limit {
                claim(&queue).await;
            }
            assert_eq!(queue.dead_tasks(None, 1).await.unwrap().tasks[0].attempts, limit);
            assert_eq!(queue.purge_dead(Duration::ZERO).await.unwrap().purged, 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn purged_tasks_leave_a_bounded_number_of_keys() {
    let store = FaultyStore::new();
    for round in 0..6 {
        let queue = TaskQueue::new(store.memory(true), round.to_string());
        for task in 0..100 {
            queue.add(&task.to_string(), b"").await.unwrap();
            queue.complete(&claim(&queue).await).await.unwrap();
        }
        assert_eq!(queue.purge(Duration::ZERO).await.unwrap().purged, 100);
    }
    assert!(store.count(RESERVED).await.unwrap() <= 256);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_claim_reads_its_payload_from_the_task_and_never_from_a_later_one() {
    let queue = TaskQueue::new(FaultyStore::new().memory(true), "q");
    let repeat = async || queue.idempotent("call").claim("w", HOUR).await;
    queue.add("t", b"first").await.unwrap();
    let first = repeat().await.unwrap().unwrap();
    assert_eq!(repeat().await.unwrap().unwrap().payload, b"first");
    queue.give_back(&first).await.unwrap();
    assert_eq!(repeat().await.unwrap().unwrap().payload, b"first");
    queue.complete(&claim(&queue).await).await.unwrap();
    assert_matches!(repeat().await, Err(TaskError::Stale { .. }));
    assert_eq!(queue.purge(Duration::ZERO).await.unwrap().purged, 1);
    assert_matches!(repeat().await, Err(TaskError::Stale { .. }));
    queue.add("t", b"second").await.unwrap();
    assert_matches!(repeat().await, Err(TaskError::Stale { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_receipt_holds_no_payload_and_an_older_one_returns_its_own() {
    let store = FaultyStore::new();
    let queue = TaskQueue::new(store.memory(true), "q");
    queue.add("t", b"payload").await.unwrap();
    let first = queue.idempotent("call").claim("w", HOUR).await.unwrap().unwrap();
    queue.complete(&first).await.unwrap();
    let receipts = store.inner.search(&Query::prefix(format!("{RESERVED}receipts/"))).await.unwrap().entries;
    let [receipt] = &receipts[..] else { panic!("{receipts:?}") };
    let text = str::from_utf8(&receipt.value).unwrap();
    assert!(!text.contains("payload") && !text.contains(r#""Claimed""#), "{text}");

    let older = text.replace("ClaimedByReference", "Claimed") + "payload";
    store.inner.write(&receipt.key, Change::set(older.as_bytes())).await.unwrap();
    assert_eq!(queue.idempotent("call").claim("w", HOUR).await.unwrap(), Some(first));
}
