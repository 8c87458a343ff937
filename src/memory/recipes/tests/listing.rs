use std::time::UNIX_EPOCH;

use super::*;

/// The names on each page.
async fn pages(queue: &TaskQueue, limit: usize) -> Vec<Vec<String>> {
    let (mut pages, mut after) = (Vec::new(), None);
    loop {
        let page = queue.list_open(after.as_deref(), limit).await.unwrap();
        pages.push(page.tasks.into_iter().map(|open| open.task).collect());
        after = page.next;
        if after.is_none() {
            return pages;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_and_claimed_tasks_are_listed_with_their_claims() {
    for transactions in [true, false] {
        let store = FaultyStore::new();
        let queue = TaskQueue::new(store.memory(transactions), "q");
        let take = async |queue: &TaskQueue, task: &str, lease| {
            queue.add(task, task.as_bytes()).await.unwrap();
            queue.claim("w", lease).await.unwrap().unwrap()
        };
        queue.complete(&take(&queue, "done", HOUR).await).await.unwrap();
        take(&queue.clone().max_attempts(1), "dead", HOUR).await;
        take(&queue.clone().max_attempts(1), "last", Duration::MAX).await;
        take(&queue, "expired", HOUR).await;
        queue.give_back(&take(&queue, "a/returned", HOUR).await).await.unwrap();
        queue.add("waiting", b"waiting").await.unwrap();
        TaskQueue::new(store.memory(transactions), "q/a").add("other", b"").await.unwrap();
        store.advance(2 * HOUR);

        let tasks = queue.list_open(None, 10).await.unwrap().tasks;
        let states: Vec<_> = tasks
            .iter()
            .map(|open| (&*open.task, open.claims, open.claimed, open.holder.as_deref()))
            .collect();
        let expected = [
            ("a/returned", 1, false, None),
            ("expired", 1, false, Some("w")),
            ("last", 1, true, Some("w")),
            ("waiting", 0, false, None),
        ];
        assert_eq!(states, expected);
        assert!(tasks.iter().all(|open| open.payload == open.task.as_bytes()));
        let now = UNIX_EPOCH + Duration::from_micros(store.unix_micros());
        let in_force: Vec<_> = tasks.iter().map(|open| open.claimed_until.map(|until| until > now)).collect();
        assert_eq!(in_force, [None, Some(false), Some(true), None]);
        assert_eq!(queue.open_tasks().await.unwrap(), tasks.len());
        assert_eq!(pages(&queue, 2).await, [["a/returned", "expired"], ["last", "waiting"]]);
        assert!(queue.list_open(None, 0).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_of_open_tasks_is_bounded_in_size_and_in_work() {
    let store = FaultyStore::new();
    let queue = TaskQueue::new(store.memory(true), "q");
    queue.add("done", b"").await.unwrap();
    queue.complete(&queue.claim("w", HOUR).await.unwrap().unwrap()).await.unwrap();
    let key = format!("{RESERVED}tasks/1:q/task/done");
    let Ok(Read::Value { value, .. }) = store.read(&key, None).await else { panic!("no record") };
    for copy in 0..10_000 {
        store.inner.write(&format!("{key}{copy}"), Change::set(&value)).await.unwrap();
    }
    for (task, mebibytes) in [("x", 5), ("y", 3), ("z", 1)] {
        queue.add(task, &vec![0; mebibytes << 20]).await.unwrap();
    }
    assert_eq!(pages(&queue, 100).await, [vec![], vec!["x"], vec!["y", "z"]]);
}
