//! Tasks of 0.2.0 whose old keys name more than one queue.

use futures_util::future::join_all;

use super::*;

const WAITING: &str = r#"{"payload":[112],"claims":0,"holder":null}"#;

/// An upgraded store with a waiting task at each key.
async fn upgraded(keys: &[&str]) -> Arc<FaultyStore> {
    let store = FaultyStore::new();
    store.write(&format!("{RESERVED}upgraded"), Change::set(b"1")).await.unwrap();
    for key in keys {
        store.write(key, Change::set(WAITING.as_bytes())).await.unwrap();
    }
    store
}

async fn drain(queue: &TaskQueue) -> Vec<String> {
    let mut claimed = Vec::new();
    while let Some(claim) = queue.claim("w", HOUR).await.unwrap() {
        claimed.push(claim.task);
    }
    claimed
}

#[tokio::test(start_paused = true)]
async fn nested_queues_keep_their_own_tasks_in_either_order() {
    for (transactions, reversed) in [(true, false), (true, true), (false, false), (false, true)] {
        let store = upgraded(&["mail/a", "mail/failed/b", "mail/failed/c"]).await;
        let mut expected = [("mail", vec!["a"]), ("mail/failed", vec!["b", "c"])];
        if reversed {
            expected.reverse();
        }
        let memory = store.memory(transactions);
        for (name, tasks) in &expected {
            let queue = TaskQueue::new(memory.clone(), name);
            assert_eq!(queue.open_tasks().await.unwrap(), tasks.len());
            assert_eq!(queue.list_open(None, 10).await.unwrap().tasks.len(), tasks.len());
        }
        for (name, tasks) in expected {
            assert_eq!(drain(&TaskQueue::new(memory.clone(), name)).await, tasks);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn tasks_with_a_slash_are_claimed_last_and_keep_their_claims() {
    for transactions in [true, false] {
        let store = upgraded(&["q/http://a", "q/http://b", "q/z"]).await;
        let until = store.unix_micros() / 1000 + 60_000;
        let held = format!(r#"{{"payload":[],"claims":2,"holder":{{"name":"w","until_unix_ms":{until}}}}}"#);
        for (key, value) in [("q/a/done", &*held), ("q/a/expires", &held), ("q/a/value", "{}")] {
            store.write(key, Change::set(value.as_bytes())).await.unwrap();
        }
        let queue = TaskQueue::new(store.memory(transactions), "q");
        assert!(!queue.add("http://b", b"again").await.unwrap());
        assert_eq!(drain(&queue).await, ["z", "http://b", "http://a"]);
        queue.complete(&Claim { task: "a/done".to_owned(), payload: Vec::new(), number: 2 }).await.unwrap();
        store.advance(HOUR / 2);
        let expired = queue.claim("w", HOUR).await.unwrap().unwrap();
        assert_eq!((&*expired.task, expired.number), ("a/expires", 3));
        assert!(drain(&queue).await.is_empty());
        assert_eq!(store.keys("q/", None, 10).await.unwrap(), ["q/a/value"]);

        store.inject(None);
        assert!(drain(&queue).await.is_empty());
        assert_eq!(store.requests.load(Relaxed), 1, "the old keys are no longer searched");
    }
}

#[tokio::test(start_paused = true)]
async fn an_explicit_migration_assigns_tasks_and_no_other_queue_adds_them_again() {
    for transactions in [true, false] {
        let store = upgraded(&["a/b/c/1", "a/b/d/2", "a/3"]).await;
        let [outer, inner] = ["a", "a/b"].map(|name| TaskQueue::new(store.memory(transactions), name));
        assert_eq!(outer.migrate_old_tasks("b/c/").await.unwrap(), 1);
        assert_eq!(inner.migrate_old_tasks("").await.unwrap(), 1);
        assert_eq!(inner.migrate_old_tasks("").await.unwrap(), 0);
        assert_eq!((outer.open_tasks().await.unwrap(), inner.open_tasks().await.unwrap()), (2, 1));

        let claim = inner.claim("w", HOUR).await.unwrap().unwrap();
        inner.complete(&claim).await.unwrap();
        assert!(!inner.add("c/1", b"").await.unwrap() && !outer.add("b/d/2", b"").await.unwrap());
        assert_eq!(inner.purge(Duration::ZERO).await.unwrap().purged, 1);
        assert!(outer.add("b/d/2", b"").await.unwrap() && inner.add("d/2", b"").await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn competing_queues_run_each_task_once_after_a_crash_at_any_request() {
    for transactions in [true, false] {
        for crash_at in 0.. {
            let store = upgraded(&["a/b/c/1", "a/b/c/2"]).await;
            let open = |name| TaskQueue::new(store.memory(transactions), name);
            store.inject(Some(Fault::CrashAt(crash_at)));
            let finished = open("a/b").claim("w", Duration::ZERO).await.is_ok();
            store.inject(None);
            let queues = ["a", "a/b", "a/b", "a/b/c"].map(open);
            let claimed = join_all(queues.iter().map(drain)).await.concat();
            let mut names: Vec<_> = claimed.iter().filter_map(|task| task.rsplit('/').next()).collect();
            names.sort_unstable();
            assert_eq!(names, ["1", "2"], "request {crash_at}, transactions: {transactions}");
            if finished {
                break;
            }
        }
    }
}
