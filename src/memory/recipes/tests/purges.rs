//! Names that are purged and added again.

use super::*;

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
                    assert!(matches!(queue.complete(old).await, Err(TaskError::Stale { .. })), "{old:?}");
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
    assert!(matches!(write().await, Err(StoreError::StaleClaim { .. })));
    claim(&queue).await;
    assert!(matches!(write().await, Err(StoreError::StaleClaim { .. })));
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
        let queue = TaskQueue::new(store.memory(true), &round.to_string());
        for task in 0..100 {
            queue.add(&task.to_string(), b"").await.unwrap();
            queue.complete(&claim(&queue).await).await.unwrap();
        }
        assert_eq!(queue.purge(Duration::ZERO).await.unwrap().purged, 100);
    }
    assert!(store.count(RESERVED).await.unwrap() <= 256);
}
