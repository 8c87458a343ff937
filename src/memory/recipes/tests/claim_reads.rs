//! A claim's writes and results state the versions that its memory has read.

use std::assert_matches;

use super::*;
use crate::memory::{Expiry, Query, new_operation};

const KEY: &str = "total";

/// A memory whose key has a value, and a queue with a claim.
async fn setup() -> (SharedMemory, TaskQueue, Claim) {
    let memory = SharedMemory::new(InProcessStore::default());
    let queue = TaskQueue::new(memory.clone(), "q");
    queue.add("t", b"").await.unwrap();
    assert!(write(&memory, "old").await);
    let claim = queue.claim("worker", HOUR).await.unwrap().unwrap();
    (memory, queue, claim)
}

async fn is_applied(memory: &SharedMemory, put: Put<'_>) -> bool {
    matches!(memory.store().commit(&[put], new_operation()).await.unwrap(), Committed::Applied { .. })
}

async fn write(memory: &SharedMemory, text: &str) -> bool {
    is_applied(memory, Put::set(KEY, text.as_bytes())).await
}

#[tokio::test]
async fn a_write_is_refused_until_the_changed_key_is_read_again() {
    let (memory, queue, claim) = setup().await;
    let fenced = queue.fenced(&claim);
    fenced.get(KEY).await.unwrap();
    assert!(write(&memory, "other").await);
    assert!(!write(&fenced, "stale").await);
    assert!(!is_applied(&fenced, Put::remove(KEY)).await);
    assert_eq!(fenced.get(KEY).await.unwrap().unwrap(), b"other");
    assert!(write(&fenced, "first").await);
    assert!(write(&fenced, "second").await);
}

#[tokio::test]
async fn a_key_that_was_not_read_is_replaced() {
    let (memory, queue, claim) = setup().await;
    let fenced = queue.fenced(&claim);
    assert!(write(&fenced, "first").await);
    assert!(write(&memory, "other").await);
    assert!(write(&fenced, "second").await);
}

#[tokio::test]
async fn a_result_states_a_read_through_any_memory_of_its_claim() {
    let (memory, queue, claim) = setup().await;
    queue.fenced(&claim).get(KEY).await.unwrap();
    assert!(write(&memory, "other").await);
    let queue = queue.idempotent("call");
    let results = [Put::set(KEY, b"result")];
    let refused = queue.complete_with(&claim, &results).await;
    assert_matches!(refused, Err(TaskError::Conflict { version: 2, .. }));
    queue.fenced(&claim).get(KEY).await.unwrap();
    queue.complete_with(&claim, &results).await.unwrap();
    assert_eq!(queue.unread(&claim, vec![KEY.to_owned()]), [KEY], "the reads have ended with the claim");
}

#[tokio::test]
async fn a_search_hit_counts_but_hides_no_change_after_a_read() {
    for has_read in [false, true] {
        let (memory, queue, claim) = setup().await;
        let fenced = queue.fenced(&claim);
        let query = Query::prefix(KEY);
        fenced.store().search(&query).await.unwrap();
        if has_read {
            fenced.get(KEY).await.unwrap();
        }
        assert!(write(&memory, "other").await);
        if has_read {
            fenced.store().search(&query).await.unwrap();
        }
        assert!(!write(&fenced, "stale").await);
        fenced.store().search(&query).await.unwrap();
        assert!(write(&fenced, "fresh").await);
    }
}

#[tokio::test]
async fn a_write_follows_an_expiry_but_no_removal() {
    for is_removed in [false, true] {
        let (memory, queue, claim) = setup().await;
        let fenced = queue.fenced(&claim);
        let ttl = if is_removed { HOUR } else { Duration::from_millis(50) };
        assert!(is_applied(&memory, Put::set(KEY, b"brief").expiry(Expiry::After(ttl))).await);
        fenced.get(KEY).await.unwrap();
        if is_removed {
            assert!(is_applied(&memory, Put::remove(KEY)).await);
        }
        while memory.get(KEY).await.unwrap().is_some() {
            tokio::task::yield_now().await;
        }
        assert_eq!(write(&fenced, "new").await, !is_removed);
    }
}
