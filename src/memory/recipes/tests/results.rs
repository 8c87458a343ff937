//! Completion together with results.

use std::assert_matches;

use super::*;

async fn claimed(memory: SharedMemory) -> (TaskQueue, Claim) {
    let queue = TaskQueue::new(memory, "q");
    queue.add("t", b"").await.unwrap();
    let claim = queue.claim("w", Duration::ZERO).await.unwrap().unwrap();
    (queue, claim)
}

#[tokio::test(start_paused = true)]
async fn a_crash_leaves_all_results_and_the_completion_or_none() {
    // The commit follows the reads of both keys, which might be budgets, and that of the task.
    const COMMIT: usize = 3;
    for crash_at in 0..COMMIT + 2 {
        let store = FaultyStore::new();
        let (queue, claim) = claimed(store.memory(true)).await;
        let (call, results) =
            (queue.idempotent("call"), [Put::set("a", b"1").expecting(0), Put::set("b", b"2")]);
        store.inject(Some(Fault::CrashAt(crash_at)));
        let _ = call.complete_with(&claim, &results).await;
        store.inject(None);
        let state = (store.count("").await.unwrap(), queue.open_tasks().await.unwrap());
        assert_eq!(state, if crash_at < COMMIT { (0, 1) } else { (2, 0) });
        call.complete_with(&claim, &results).await.unwrap();
        assert_eq!(store.read("b", None).await.unwrap(), Read::Value { value: b"2".to_vec(), version: 1 });
        assert_matches!(call.complete_with(&claim, &results[..1]).await, Err(TaskError::KeyReused));
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_writes_nothing() {
    let store = FaultyStore::new();
    let (queue, slow) = claimed(store.memory(true)).await;
    let claim = queue.claim("w", HOUR).await.unwrap().unwrap();
    let results = [Put::set("a", b"1"), Put::set("b", b"2").expecting(7)];
    for call in [queue.clone(), queue.idempotent("call")] {
        let conflict = call.complete_with(&claim, &results).await;
        assert_matches!(conflict, Err(TaskError::Conflict { key, version: 0 }) if key == "b");
        assert_matches!(call.complete_with(&slow, &results[..1]).await, Err(TaskError::Stale { .. }));
    }
    let plain = TaskQueue::new(store.memory(false), "q");
    assert_matches!(plain.complete_with(&claim, &results[..1]).await, Err(TaskError::Memory(_)));
    assert_eq!(store.count("").await.unwrap(), 0);
    queue.complete_with(&claim, &results[..1]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_refusal_that_could_pass_is_repeated() {
    let store = FaultyStore::new();
    let (queue, claim) = claimed(store.memory(true)).await;
    let results = [Put::set("a", b"early").expecting(1)];
    let call = queue.idempotent("call");
    assert_matches!(call.complete_with(&claim, &results).await, Err(TaskError::Conflict { version: 0, .. }));
    store.write("a", Change::set(b"other")).await.unwrap();
    assert_matches!(call.complete_with(&claim, &results).await, Err(TaskError::Reserved { .. }));
    // The idempotency key is still free for another request.
    call.complete_with(&claim, &[Put::set("a", b"corrected").expecting(1)]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_is_fenced_after_another_was_applied_reports_success() {
    let store = FaultyStore::new();
    let (_, claim) = claimed(store.memory(true)).await;
    let [holder, successor] =
        [1, 2].map(|token| Fence::new(BackendId::new("locks"), crate::proto::FencingToken::from_wire(token)));
    // Both copies find the task open. The successor reads between their commits.
    let copy = async || {
        let call = TaskQueue::new(store.memory(true), "q").idempotent("call");
        let completed = call.complete_with(&claim, &[Put::set("a", b"1").under(&holder)]).await;
        store.inner.read("a", Some(&successor)).await.unwrap();
        completed
    };
    tokio::try_join!(copy(), copy()).unwrap();
    assert_eq!(store.read("a", None).await.unwrap(), Read::Value { value: b"1".to_vec(), version: 1 });
}
