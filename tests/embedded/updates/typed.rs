//! Writes of a typed value, and waits.

use std::assert_matches;

use redfence::FencingToken;
use redfence::memory::recipes::{TaskQueue, TaskState};
use redfence::memory::{Expiry, Fetch, Put, new_operation};
use tokio::time::{sleep, timeout};

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

fn fence(token: u64) -> Fence {
    Fence::new(BackendId::new("test"), FencingToken::from_wire(token)).for_lock(KEY)
}

#[tokio::test]
async fn a_value_is_set_and_removed_unless_it_cannot_be_read_back() {
    let memory = SharedMemory::new(InProcessStore::default());
    let ratio = memory.json::<f64>(format!("ratios/{}", 7));
    ratio.set(0.5).await.unwrap();
    let refused = ratio.set(f64::NAN).await;
    assert_matches!(refused, Err(UpdateError::Json { .. }));
    assert_eq!(ratio.get().await.unwrap(), Some(0.5));
    ratio.remove().await.unwrap();
    assert_eq!(ratio.get().await.unwrap(), None);
}

#[tokio::test]
async fn a_write_under_a_fence_is_refused_after_a_change_since_its_read() {
    for keeps_handle in [true, false] {
        let memory = SharedMemory::new(InProcessStore::default());
        let count = memory.json::<u64>(KEY);
        let mut fenced = count.clone().under(&fence(1));
        assert_eq!(fenced.get().await.unwrap(), None);
        count.update(|_| 5).await.unwrap();
        if !keeps_handle {
            fenced = count.clone().under(&fence(1));
        }
        for refused in [fenced.set(1).await, fenced.remove().await] {
            assert_matches!(refused, Err(UpdateError::Changed { .. } | UpdateError::Fenced { .. }));
        }
        assert_eq!(count.get().await.unwrap(), Some(5));
    }
}

#[tokio::test]
async fn tasks_that_share_a_fence_do_not_overwrite_each_other() {
    let memory = SharedMemory::new(InProcessStore::default());
    let first = memory.json::<u64>(KEY).under(&fence(1));
    let second = memory.json::<u64>(KEY).under(&fence(1));
    first.get().await.unwrap();
    second.get().await.unwrap();
    first.set(1).await.unwrap();
    first.set(2).await.unwrap();
    let refused = second.set(1).await;
    assert_matches!(refused, Err(UpdateError::Changed { .. }));
    assert_eq!(second.get().await.unwrap(), Some(2));
    second.set(3).await.unwrap();
}

#[tokio::test]
async fn a_write_under_a_fence_keeps_the_expiry_and_is_not_refused_by_it() {
    let memory = SharedMemory::new(InProcessStore::default());
    let store = memory.store();
    let count = memory.json::<u64>(KEY).under(&fence(1));
    store.commit(&[Put::set(KEY, b"1").expiry(Expiry::After(MINUTE))], new_operation()).await.unwrap();
    count.get().await.unwrap();
    count.set(2).await.unwrap();
    let read = store.fetch(KEY, Fetch::default()).await.unwrap();
    assert_matches!(&read, Read::Value { value, .. } if value.expires_at.is_some());

    let brief = Expiry::After(Duration::from_millis(200));
    while count.get().await.unwrap() != Some(3) {
        store.commit(&[Put::set(KEY, b"3").expiry(brief)], new_operation()).await.unwrap();
    }
    while memory.get(KEY).await.unwrap().is_some() {
        sleep(Duration::from_millis(10)).await;
    }
    count.set(4).await.unwrap();
}

#[test]
fn a_token_converts_to_a_bigint() {
    assert_eq!(i64::from(FencingToken::from_wire(7)), 7);
    assert_eq!(i64::from(FencingToken::from_wire(u64::MAX)), i64::MAX);
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_with_a_value_or_with_another_version() {
    let memory = SharedMemory::new(InProcessStore::default());
    let plan = memory.json::<String>(KEY);
    plan.set("old".to_owned()).await.unwrap();
    plan.remove().await.unwrap();
    assert!(timeout(MINUTE, plan.wait()).await.is_err(), "a removed key has no value");
    assert!(timeout(MINUTE, plan.changed(2)).await.is_err());

    let write = async {
        sleep(MINUTE).await;
        plan.set("new".to_owned()).await.unwrap();
    };
    let (value, changed, ()) = tokio::join!(plan.wait(), plan.changed(2), write);
    assert_eq!(value.unwrap(), "new");
    assert_eq!(changed.unwrap(), (Some("new".to_owned()), 3));

    memory.store().forget(KEY).await.unwrap();
    assert_eq!(plan.changed(3).await.unwrap(), (None, 0));
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_a_task_ends_when_it_is_completed_or_dead_or_gone() {
    let queue = TaskQueue::new(SharedMemory::new(InProcessStore::default()), "jobs");
    assert_eq!(queue.ended("unknown").await.unwrap(), None);
    for expected in [Some(TaskState::Completed), Some(TaskState::Dead), None] {
        let task = format!("{expected:?}");
        queue.add(&task, b"").await.unwrap();
        let work = async {
            let claim = queue.claim("worker", MINUTE * 10).await.unwrap().unwrap();
            sleep(MINUTE).await;
            match expected {
                Some(TaskState::Completed) => queue.complete(&claim).await.unwrap(),
                Some(_) => queue.fail_permanently(&claim, "hopeless").await.unwrap(),
                None => assert!(queue.cancel(&task).await.unwrap()),
            }
        };
        let (status, ()) = tokio::join!(queue.ended(&task), work);
        assert_eq!(status.unwrap().map(|status| status.state), expected);
    }
}
