//! Each test runs one scenario, and checks the series that it produces.

use std::assert_matches;
use std::time::Duration;

use metrics::set_default_local_recorder;
use redfence::memory::recipes::{TaskQueue, get_or_fill};
use redfence::memory::{Change, Fence, InProcessStore, SharedMemory, Store, Strategy, Written};
use redfence::{AcquireError, LostReason};
use redfence_testing::{SHORT_DEADLINE, eventually, eventually_async};

use crate::metrics::{cluster, cluster_with_ttl, locks, recorder};

const SHORT_TTL: Duration = Duration::from_millis(150);

#[tokio::test]
async fn a_lock_that_is_acquired_extended_and_released() {
    let (cluster, (recorder, recorded)) = (cluster().await, recorder());
    let _recorder_guard = set_default_local_recorder(recorder);
    let locks = locks(&cluster);
    let guard = locks.try_acquire("a").await.unwrap();
    recorded.wait_for_value("locks_held{backend=\"redlock\"}", 1.0).await;
    guard.extend(Duration::from_secs(20)).await.unwrap();
    guard.release().await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    recorded.assert(
        r#"acquire_duration_seconds{backend="redlock",outcome="acquired"} 1
        waiters{backend="redlock"} 0
        locks_held{backend="redlock"} 0
        hold_duration_seconds{backend="redlock",end="released"} 1
        validity_left_ratio{backend="redlock"} 1
        extensions_total{backend="redlock",outcome="extended"} 1
        node_request_duration_seconds{backend="redlock",node="0"} 3
        node_request_duration_seconds{backend="redlock",node="1"} 3
        node_request_duration_seconds{backend="redlock",node="2"} 3
        node_votes{node="0"} 1
        node_votes{node="1"} 1
        node_votes{node="2"} 1
        quorum_margin 1"#,
    );
}

#[tokio::test]
async fn contended_cancelled_and_waiting_acquisitions() {
    let (cluster, (recorder, recorded)) = (cluster().await, recorder());
    let _recorder_guard = set_default_local_recorder(recorder);
    let (locks, rival) = (locks(&cluster), locks(&cluster));
    let guard = locks.try_acquire("a").await.unwrap();
    assert_matches!(rival.try_acquire("a").await, Err(AcquireError::Contended { .. }));
    // Dropping the future counts as a cancellation.
    assert!(tokio::time::timeout(SHORT_TTL, rival.acquire("a")).await.is_err());
    let waiter = tokio::spawn({
        let rival = rival.clone();
        // A hand-over is measured only if the notification wakes the waiter, not a poll.
        async move {
            rival
                .lock("a")
                .backoff(SHORT_DEADLINE, SHORT_DEADLINE)
                .timeout(SHORT_DEADLINE)
                .acquire()
                .await
                .unwrap()
                .release()
                .await
        }
    });
    recorded.wait_for_value("waiters{backend=\"redlock\"}", 1.0).await;
    wait_for_subscriptions(&cluster.urls()).await;
    guard.release().await;
    waiter.await.unwrap();
    assert!(locks.drain(SHORT_DEADLINE).await && rival.drain(SHORT_DEADLINE).await);
    recorded.assert(
        r#"acquire_duration_seconds{backend="redlock",outcome="acquired"} 2
        acquire_duration_seconds{backend="redlock",outcome="contended"} 1
        acquire_duration_seconds{backend="redlock",outcome="cancelled"} 1
        waiters{backend="redlock"} 0
        handoff_duration_seconds{backend="redlock"} 1
        locks_held{backend="redlock"} 0
        hold_duration_seconds{backend="redlock",end="released"} 2
        validity_left_ratio{backend="redlock"} 2
        node_request_duration_seconds{backend="redlock",node="0"} *
        node_request_duration_seconds{backend="redlock",node="1"} *
        node_request_duration_seconds{backend="redlock",node="2"} *
        node_votes{node="0"} 1
        node_votes{node="1"} 1
        node_votes{node="2"} 1
        quorum_margin 1"#,
    );
}

async fn connect(url: &str) -> redis::aio::MultiplexedConnection {
    let config = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(Some(SHORT_DEADLINE))
        .set_response_timeout(Some(SHORT_DEADLINE));
    let client = redis::Client::open(url).expect("a URL");
    client.get_multiplexed_async_connection_with_config(&config).await.expect("it listens")
}

/// Waits until a waiter has subscribed on every node.
async fn wait_for_subscriptions(urls: &[String]) {
    for url in urls {
        let connection = connect(url).await;
        eventually_async(SHORT_DEADLINE, async || {
            let channels: Vec<String> = redis::cmd("PUBSUB")
                .arg("CHANNELS")
                .query_async(&mut connection.clone())
                .await
                .expect("a list");
            !channels.is_empty()
        })
        .await;
    }
}

#[tokio::test]
async fn a_lock_that_is_lost_and_a_store_that_rejects_its_token() {
    let (cluster, (recorder, recorded)) = (cluster().await, recorder());
    let _recorder_guard = set_default_local_recorder(recorder);
    let (locks, store) = (locks(&cluster), InProcessStore::default());
    let fence = |token| Fence::new(locks.backend_id(), token);
    let stale = locks.lock("a").auto_extend(false).ttl(SHORT_TTL).acquire().await.unwrap();
    assert_eq!(stale.lost().await, LostReason::Expired);
    // The keys outlive the validity, and waiting for them could count as a hand-over.
    tokio::time::sleep(SHORT_TTL).await;
    let next = locks.acquire_timeout("a", SHORT_DEADLINE).await.unwrap();
    store.read("document", Some(&fence(next.token().unwrap()))).await.unwrap();
    let change = Change::set(b"from the past");
    let written = store.write("document", change.under(&fence(stale.token().unwrap()))).await.unwrap();
    assert_matches!(written, Written::Fenced { .. });
    drop((stale, next));
    recorded.wait_for_value("hold_duration_seconds{backend=\"redlock\",end=\"released\"}", 1.0).await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    recorded.assert(
        r#"acquire_duration_seconds{backend="redlock",outcome="acquired"} 2
        waiters{backend="redlock"} 0
        locks_held{backend="redlock"} 0
        hold_duration_seconds{backend="redlock",end="released"} 1
        hold_duration_seconds{backend="redlock",end="lost"} 1
        locks_lost_total{backend="redlock",reason="expired"} 1
        validity_left_ratio{backend="redlock"} 1
        fence_rejections_total{store="in-process"} 1
        node_request_duration_seconds{backend="redlock",node="0"} *
        node_request_duration_seconds{backend="redlock",node="1"} *
        node_request_duration_seconds{backend="redlock",node="2"} *
        node_votes{node="0"} 1
        node_votes{node="1"} 1
        node_votes{node="2"} 1
        quorum_margin 1"#,
    );
}

#[tokio::test]
async fn a_lock_whose_keys_are_deleted() {
    let (cluster, (recorder, recorded)) = (cluster().await, recorder());
    let _recorder_guard = set_default_local_recorder(recorder);
    let locks = locks(&cluster);
    let guard = locks.lock("a").acquire().await.unwrap();
    for url in cluster.urls() {
        let mut connection = connect(&url).await;
        let deleted: u32 = redis::cmd("DEL").arg("a").query_async(&mut connection).await.unwrap();
        assert_eq!(deleted, 1);
    }
    guard.extend(Duration::from_secs(20)).await.unwrap_err();
    assert_eq!(guard.lost().await, LostReason::QuorumGone);
    guard.release().await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    recorded.assert(
        r#"acquire_duration_seconds{backend="redlock",outcome="acquired"} 1
        waiters{backend="redlock"} 0
        locks_held{backend="redlock"} 0
        hold_duration_seconds{backend="redlock",end="lost"} 1
        locks_lost_total{backend="redlock",reason="quorum_gone"} 1
        extensions_total{backend="redlock",outcome="lost"} 1
        node_request_duration_seconds{backend="redlock",node="0"} *
        node_request_duration_seconds{backend="redlock",node="1"} *
        node_request_duration_seconds{backend="redlock",node="2"} *
        node_votes{node="0"} 1
        node_votes{node="1"} 1
        node_votes{node="2"} 1
        quorum_margin 1"#,
    );
}

#[tokio::test]
async fn a_lock_whose_keys_are_kept() {
    let (cluster, (recorder, recorded)) = (cluster().await, recorder());
    let _recorder_guard = set_default_local_recorder(recorder);
    let locks = locks(&cluster);
    let lease = locks.lock("a").ttl(SHORT_TTL).acquire().await.unwrap().keep();
    lease.lost().await;
    let series = recorded.series();
    assert_eq!(series["hold_duration_seconds{backend=\"redlock\",end=\"kept\"}"], 1.0);
    assert!(!series.keys().any(|name| name.starts_with("locks_lost")), "its end was wanted: {series:?}");
}

#[tokio::test]
async fn too_few_nodes() {
    let (cluster, (recorder, recorded)) = (cluster().await, recorder());
    let _recorder_guard = set_default_local_recorder(recorder);
    cluster.take_away(0).await;
    cluster.take_away(1).await;
    let error = locks(&cluster).try_acquire("a").await.unwrap_err();
    assert_matches!(error, AcquireError::NoQuorum { .. });
    recorded.wait_for_value("node_votes{node=\"2\"}", 1.0).await;
    recorded.assert(
        r#"acquire_duration_seconds{backend="redlock",outcome="no_quorum"} 1
        waiters{backend="redlock"} 0
        node_errors_total{backend="redlock",node="0",error="unreachable"} *
        node_errors_total{backend="redlock",node="1",error="unreachable"} *
        node_request_duration_seconds{backend="redlock",node="2"} *
        node_votes{node="0"} 0
        node_votes{node="1"} 0
        node_votes{node="2"} 1
        quorum_margin -1"#,
    );
}

#[tokio::test]
async fn a_node_that_lost_its_data_comes_back() {
    let (cluster, (recorder, recorded)) = (cluster_with_ttl(SHORT_TTL).await, recorder());
    let _recorder_guard = set_default_local_recorder(recorder);
    cluster.wipe(2).unwrap();
    let locks = locks(&cluster);
    locks.lock("a").ttl(SHORT_TTL).acquire().await.unwrap().release().await;
    recorded.wait_for_value("joins_total{outcome=\"joined\"}", 1.0).await;
    assert_eq!(recorded.series()["quorum_margin"], 0.0, "it has no vote until it is asked again");
    locks.lock("a").ttl(SHORT_TTL).acquire().await.unwrap().release().await;
    recorded.wait_for_value("quorum_margin", 1.0).await;
    assert_eq!(recorded.series()["node_votes{node=\"2\"}"], 1.0);
}

#[tokio::test]
async fn an_update_that_conflicts_with_another_write() {
    let (recorder, recorded) = recorder();
    let _recorder_guard = set_default_local_recorder(recorder);
    let memory = SharedMemory::new(InProcessStore::default());
    let (mut tries, store) = (0, memory.store().clone());
    let updated = memory.update("document", Strategy::Optimistic, |_| {
        tries += 1;
        let (first, store) = (tries == 1, store.clone());
        async move {
            if first {
                store.write("document", Change::set(b"theirs")).await.unwrap();
            }
            Ok::<_, !>(b"mine".to_vec())
        }
    });
    assert_eq!(updated.await.unwrap().conflicts, 1);
    let failed = memory.update("document", Strategy::Locked, |_| async { Ok::<_, !>(Vec::new()) });
    failed.await.unwrap_err();
    recorded.assert(
        r#"updates_total{store="in-process",strategy="optimistic",outcome="updated"} 1
        updates_total{store="in-process",strategy="locked",outcome="no_locks"} 1
        update_conflicts_total{store="in-process",strategy="optimistic"} 1
        update_retries_total{store="in-process",reason="conflict"} 1"#,
    );
}

#[tokio::test]
async fn duplicate_tasks_and_cache_fills() {
    let (cluster, (recorder, recorded)) = (cluster().await, recorder());
    let _recorder_guard = set_default_local_recorder(recorder);
    let memory = SharedMemory::new(InProcessStore::default()).with_locks(locks(&cluster));
    let queue = TaskQueue::new(memory.clone(), "tasks");
    assert!(queue.add("one", b"").await.unwrap() && !queue.add("one", b"").await.unwrap());
    // Both calls miss the cache. The second to get the lock finds the value that the first has stored.
    let fill = || async {
        tokio::task::yield_now().await;
        Ok::<_, !>(b"dear".to_vec())
    };
    let (one, other) =
        tokio::join!(get_or_fill(&memory, "answer", fill), get_or_fill(&memory, "answer", fill));
    assert_eq!((one.unwrap(), other.unwrap()), (b"dear".to_vec(), b"dear".to_vec()));
    let series = recorded.series();
    assert_eq!(series["duplicates_total{kind=\"task\"}"], 1.0);
    assert_eq!(series["duplicates_total{kind=\"fill\"}"], 1.0);
}

#[tokio::test]
async fn a_node_with_clock_skew() {
    let (cluster, (recorder, recorded)) = (cluster().await, recorder());
    let _recorder_guard = set_default_local_recorder(recorder);
    redfence::metrics::describe();
    cluster.jump(1, 60_000);
    let locks = locks(&cluster);
    locks.acquire_timeout("a", SHORT_DEADLINE).await.unwrap().release().await;
    let skew = |node: u8| {
        let name = format!("redfence_clock_skew_seconds{{node=\"{node}\"}} ");
        let text = recorded.0.render();
        text.lines().find_map(|line| line.strip_prefix(&name)?.parse::<f64>().ok())
    };
    eventually(SHORT_DEADLINE, || (0..3).all(|node| skew(node).is_some())).await;
    // The embedded node reads its wall clock once, and a busy machine answers late.
    let skews = [0, 1, 2].map(|node| skew(node).unwrap());
    assert!(skews[0].abs() < 10.0 && skews[2].abs() < 10.0 && (skews[1] - 60.0).abs() < 10.0, "{skews:?}");
}
