use std::assert_matches;

use futures_util::future::join_all;

use super::*;

async fn drain(queue: &TaskQueue) -> Vec<(String, u32)> {
    let mut claimed = Vec::new();
    while let Some(claim) = queue.claim("w", HOUR).await.unwrap() {
        claimed.push((claim.task, claim.number));
    }
    claimed
}

#[tokio::test(start_paused = true)]
async fn concurrent_claims_of_a_process_choose_different_tasks() {
    let store = FaultyStore::new();
    let queue = TaskQueue::new(store.memory(true), "q");
    for task in 0..200 {
        queue.add(&task.to_string(), b"").await.unwrap();
    }
    store.inject(None);
    let claims = join_all((0..100).map(|_| queue.claim("w", HOUR))).await;
    assert!(claims.into_iter().all(|claim| claim.unwrap().is_some()));
    // Three requests each, and a second listing for those that found the first page of eight chosen.
    assert_eq!(store.requests.load(Relaxed), 3 * 100 + 92);
    assert_eq!(drain(&queue).await.len(), 100);
}

#[tokio::test(start_paused = true)]
async fn a_claim_takes_three_requests_beside_500_tasks_in_progress() {
    let store = FaultyStore::new();
    let queue = TaskQueue::new(store.memory(true), "q");
    for task in 0..500 {
        queue.add(&task.to_string(), b"").await.unwrap();
    }
    assert_eq!(drain(&queue).await.len(), 500);
    queue.add("last", b"").await.unwrap();
    for (queue, expected) in
        [(queue.idempotent("a"), (true, 3)), (queue.idempotent("b"), (false, 2)), (queue, (false, 1))]
    {
        store.inject(None);
        let claimed = queue.claim("w", HOUR).await.unwrap().is_some();
        assert_eq!((claimed, store.requests.load(Relaxed)), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn workers_with_and_without_transactions_share_a_queue() {
    let store = FaultyStore::new();
    let queues: Vec<_> = (0..8).map(|n| TaskQueue::new(store.memory(n % 2 == 0), "q")).collect();
    let names: Vec<_> = (10..60).map(|task| task.to_string()).collect();
    for task in &names {
        let added = join_all(queues.iter().map(|queue| queue.add(task, b""))).await;
        assert_eq!(added.into_iter().map(Result::unwrap).filter(|added| *added).count(), 1);
    }
    let mut claimed = join_all(queues.iter().map(drain)).await.concat();
    claimed.sort();
    assert_eq!(claimed, names.into_iter().map(|task| (task, 1)).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn queues_collide_neither_with_each_other_nor_with_values() {
    let store = FaultyStore::new();
    for change in [Change::set(b"1"), Change::set(b"2"), Change::remove()] {
        store.write("mail/failed/t", change).await.unwrap();
    }
    store.write("mail/config", Change::set(b"{}")).await.unwrap();
    let long = "x".repeat(510);
    let tasks = [("mail", "failed/t"), ("mail/failed", "t"), ("mail/task", "t"), ("m", &long)];
    for (name, task) in tasks {
        assert!(TaskQueue::new(store.memory(true), name).add(task, b"").await.unwrap());
    }
    for (name, task) in tasks {
        assert_eq!(drain(&TaskQueue::new(store.memory(true), name)).await, [(task.to_owned(), 1)]);
    }
    assert_eq!(store.keys("", None, 10).await.unwrap(), ["mail/config"]);
}

#[tokio::test(start_paused = true)]
async fn failing_and_unreadable_tasks_starve_no_others() {
    let store = FaultyStore::new();
    let queue = TaskQueue::new(store.memory(true), "q");
    for task in 0..70 {
        queue.add(&task.to_string(), b"").await.unwrap();
    }
    for task in 0..70 {
        let claim = queue.claim("w", HOUR).await.unwrap().unwrap();
        assert_eq!(claim.task, task.to_string());
        queue.give_back(&claim).await.unwrap();
    }
    store.write(&format!("{RESERVED}tasks/1:q/task/0"), Change::set(b"?")).await.unwrap();
    // A worker whose clock is behind finds waiting tasks too.
    store.micros.store(0, Relaxed);
    assert!(queue.claim("w", Duration::MAX).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn tasks_die_and_are_retried_or_purged() {
    for transactions in [true, false] {
        let store = FaultyStore::new();
        let queue = TaskQueue::new(store.memory(transactions), "q").max_attempts(2);
        let counts = async || queue.counts().await.map(|counts| (counts.open, counts.dead)).unwrap();
        let claim = |task: &str, number| Claim { task: task.to_owned(), payload: Vec::new(), number };
        for task in ["a", "b"] {
            queue.add(task, b"\n\xff").await.unwrap();
        }
        for _ in 0..2 {
            store.advance(HOUR);
            assert_eq!(drain(&queue).await.len(), 2);
        }
        queue.give_back(&claim("b", 2)).await.unwrap();
        assert_eq!((counts().await, queue.retry("a").await.unwrap()), ((1, 1), false));
        store.advance(HOUR);
        assert_eq!((counts().await, drain(&queue).await), ((0, 2), vec![]));
        let first = queue.dead_tasks(None, 1).await.unwrap();
        let second = queue.dead_tasks(first.next.as_deref(), 1).await.unwrap();
        assert_eq!((&*first.tasks[0].task, &*second.tasks[0].task, second.next), ("b", "a", None));
        assert_eq!((&first.tasks[0].payload[..], first.tasks[0].attempts), (&b"\n\xff"[..], 2));

        assert!(queue.retry("a").await.unwrap());
        assert_eq!(drain(&queue).await, [("a".to_owned(), 3)]);
        queue.complete(&claim("a", 3)).await.unwrap();
        assert_eq!(queue.purge(HOUR).await.unwrap().purged, 0);
        assert!(!queue.add("a", b"").await.unwrap());
        assert_eq!(queue.purge(Duration::ZERO).await.unwrap().purged, 1);
        assert_eq!(queue.purge_dead(HOUR).await.unwrap().purged, 1);
        let floors = store.count(&format!("{RESERVED}purged/")).await.unwrap();
        assert_eq!(store.count(RESERVED).await.unwrap(), floors, "only the floors remain");
        assert!(queue.add("a", b"").await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_purge_reports_whether_more_remain() {
    let queue = TaskQueue::new(FaultyStore::new().memory(true), "q");
    for task in 0..101 {
        queue.add(&task.to_string(), b"").await.unwrap();
        queue.complete(&queue.claim("w", HOUR).await.unwrap().unwrap()).await.unwrap();
    }
    for (key, expected) in [("a", (100, true)), ("a", (100, true)), ("b", (1, false))] {
        let purged = queue.idempotent(key).purge(Duration::ZERO).await.unwrap();
        assert_eq!((purged.purged, purged.more), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_migration_is_finished_by_concurrent_workers() {
    let upgraded = format!("{RESERVED}upgraded");
    let old = [
        (&*upgraded, "1"),
        ("q/a", r#"{"payload":[97],"claims":0,"holder":null}"#),
        ("q/b", r#"{"payload":[98],"claims":4,"holder":{"name":"w","until_unix_ms":1}}"#),
        ("q/config", r#"{"payload":[],"claims":0,"other":true}"#),
    ];
    for transactions in [true, false] {
        for crash_at in 0..30 {
            let store = FaultyStore::new();
            for (key, value) in old {
                store.write(key, Change::set(value.as_bytes())).await.unwrap();
            }
            let [crashed, one, two] = [(); 3].map(|()| TaskQueue::new(store.memory(transactions), "q"));
            store.inject(Some(Fault::CrashAt(crash_at)));
            assert!(crashed.open_tasks().await.map_or(crash_at < 29, |open| open == 2));
            store.inject(None);
            let mut claimed = join_all([drain(&one), drain(&two)]).await.concat();
            claimed.sort();
            assert_eq!(claimed, [("a".to_owned(), 1), ("b".to_owned(), 5)], "request {crash_at}");
            assert_matches!(store.read("q/config", None).await, Ok(Read::Value { version: 1, .. }));
        }
    }
}
