//! `lock_all`: deadlock avoidance, cancellation, and the loss of one of the locks.

use std::assert_matches;
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::{AcquireError, ConfigError, ExtendError, LockGuard, LostReason, RunError};

use super::{SETTLE_TIME, TTL, assert_contended, harness, held_locks};
use crate::harness::{Client, Harness};

fn occupy(harness: &mut Harness, client: &Client, name: &'static str) -> LockGuard {
    harness.call(client, async move |caller| {
        caller.locks.lock(name).auto_extend(true).acquire().await.expect("no fault")
    })
}

fn break_lock(harness: &mut Harness, client: &Client, name: &'static str) {
    harness.call(client, async move |caller| {
        caller
            .locks
            .release_owner(name, {
                let seen = caller.locks.inspect(name).await.expect("no fault");
                seen.iter()
                    .find_map(|node| node.answer.as_ref().ok()?.holder.as_ref()?.parse().ok())
                    .expect("no fault")
            })
            .await
            .map(drop)
            .expect("no fault")
    });
}

#[test]
fn opposite_orders_and_repeated_names_do_not_deadlock() {
    let (mut harness, [one, two]) = harness();
    let calls = [(&one, ["a", "b", "a"]), (&two, ["b", "a", "b"])].map(|(client, names)| {
        client.start(async move |caller| {
            for _ in 0..10 {
                let count = caller.locks.lock_all(names).run(async |set| set.leases().len()).await;
                assert_eq!(count, Ok(2));
            }
        })
    });
    calls.iter().for_each(|call| harness.finish(call));
    harness.assert_safe();
}

#[test]
fn a_cancellation_or_a_timeout_at_any_point_leaves_no_lock() {
    let (mut harness, [client, other]) = harness();
    let _last = occupy(&mut harness, &other, "c");
    for after in (1..16).map(|steps| Duration::from_millis(5) * steps).chain([TTL * 2]) {
        for cancels in [true, false] {
            harness.call(&client, async move |caller| {
                let request = caller.locks.lock_all(["a", "b", "c"]).auto_extend(after.as_millis() % 2 == 1);
                if cancels {
                    assert!(tokio::time::timeout(after, request).await.is_err());
                } else {
                    assert!(request.timeout(after).await.unwrap_err().is_retryable());
                }
                // A renewal that went on would keep the client busy.
                assert!(caller.locks.drain(SETTLE_TIME).await, "after {after:?}");
            });
            assert_eq!(held_locks(&mut harness, &client), ["c"], "after {after:?}");
        }
    }
    harness.assert_safe();
}

#[test]
fn earlier_locks_are_renewed_during_the_wait_and_not_after_it() {
    let (mut harness, [client, other]) = harness();
    let last = occupy(&mut harness, &other, "b");
    let call = client.start(async |caller| caller.locks.lock_all(["b", "a"]).auto_extend(false).await);
    harness.run_for(TTL * 3 + TTL / 4);
    assert_contended(&harness.call(&other, async |caller| caller.locks.try_acquire("a").await), "a");
    drop(last);
    let guard = harness.finish(&call).unwrap();
    assert!(guard.remaining() >= TTL * 84 / 100 * 7 / 8 - Duration::from_millis(10), "{guard:?}");
    harness.run_for(TTL);
    assert!(guard.leases().iter().all(|lease| lease.lost_reason() == Some(LostReason::Expired)));
    harness.assert_safe();
}

#[test]
fn losing_an_earlier_lock_fails_the_whole_at_once() {
    for extends in [false, true] {
        let (mut harness, [client, other]) = harness();
        let _last = occupy(&mut harness, &other, "c");
        let call = client
            .start(async move |caller| caller.locks.lock_all(["a", "b", "c"]).auto_extend(extends).await);
        harness.run_for(SETTLE_TIME);
        break_lock(&mut harness, &other, "a");
        let error = harness.finish(&call).unwrap_err();
        assert_matches!(&error, AcquireError::LostWhileWaiting { resource: lock_name, .. } if lock_name == "a");
        assert_eq!(held_locks(&mut harness, &client), ["c"]);
    }
}

#[test]
fn a_lock_that_was_broken_during_the_wait_is_not_granted() {
    for extends in [false, true] {
        let (mut harness, [client, other]) = harness();
        let last = occupy(&mut harness, &other, "b");
        let call = client.start(async move |caller| {
            caller.locks.lock_all(["a", "b"]).ttl(TTL * 30).auto_extend(extends).await
        });
        harness.run_for(SETTLE_TIME);
        break_lock(&mut harness, &other, "a");
        harness.run_for(SETTLE_TIME);
        drop(last);
        let error = harness.finish(&call).unwrap_err();
        assert_matches!(&error, AcquireError::LostWhileWaiting { resource: lock_name, .. } if lock_name == "a");
    }
}

#[test]
fn losing_one_lock_stops_the_work_and_the_extension() {
    let (mut harness, [client, other]) = harness();
    let call = client
        .start(async |caller| caller.locks.lock_all(["a", "b"]).run(|_| std::future::pending::<()>()).await);
    let (guard, whole) = harness.call(&client, async |caller| {
        let guard = caller.locks.lock_all(["c", "d"]).auto_extend(true).await.unwrap();
        let whole = guard.as_lease();
        (guard, whole)
    });
    harness.run_for(TTL * 2);
    assert!(whole.is_held() && whole.remaining() <= guard.remaining() && whole.token().is_none());
    ["b", "d"].into_iter().for_each(|name| break_lock(&mut harness, &other, name));
    assert_matches!(harness.finish(&call), Err(RunError::Lost { resource: lock_name, .. }) if lock_name == "b");
    harness.call(&client, async move |_| {
        assert_eq!(guard.lost().await.0.resource(), "d");
        assert_matches!(guard.extend(TTL).await, Err(ExtendError::Lost(_)));
        assert_eq!(whole.lost().await, guard.lost().await.1);
        assert!(!guard.is_held() && guard.remaining().is_zero());
    });
    harness.run_for(SETTLE_TIME);
    assert_eq!(held_locks(&mut harness, &client), [""; 0]);
}

#[test]
fn one_deadline_covers_all_locks() {
    let (mut harness, [client, other]) = harness();
    let (first, _last) = (occupy(&mut harness, &other, "a"), occupy(&mut harness, &other, "b"));
    let call = client.start(async |caller| {
        let started_at = caller.clock.now();
        (caller.locks.lock_all(["a", "b"]).timeout(TTL * 2).await, caller.clock.now().since(started_at))
    });
    harness.run_for(TTL + TTL / 2);
    drop(first);
    let (result, waited) = harness.finish(&call);
    assert_contended(&result, "b");
    assert!((TTL * 2..TTL * 2 + SETTLE_TIME).contains(&waited), "{waited:?}");
}

#[test]
fn each_name_has_its_own_fence_and_portable_lease() {
    let (mut harness, [client]) = harness();
    harness.call(&client, async |caller| {
        let guard = caller.locks.lock_all(["b", "a"]).try_acquire().await.unwrap();
        for name in ["a", "b"] {
            assert_eq!(guard.fence(name).unwrap().lock(), Some(name));
        }
        let tokens = ["a", "b", "c"].map(|name| guard.token(name));
        assert!(guard.extend(TTL * 3).await.unwrap() > TTL * 2 && tokens[2].is_none());
        guard.release().await;
        let leases = caller.locks.lock_all(["b", "a"]).acquire_portable().await.unwrap();
        assert_eq!(leases.len(), 2);
        for (lease, earlier) in leases.iter().zip(tokens) {
            assert!(lease.token() > earlier && lease.extend(TTL).await.is_ok());
        }
    });
}

#[test]
fn invalid_names_are_refused_before_any_wait() {
    let (mut harness, [client]) = harness();
    let _first = occupy(&mut harness, &client, "a");
    harness.call(&client, async |caller| {
        assert_eq!(caller.locks.lock_all([""; 0]).await.unwrap_err(), ConfigError::NoResources.into());
        let error = caller.locks.lock_all(["a", &"b".repeat(2_000)]).await.unwrap_err();
        assert_matches!(error, AcquireError::Config(ConfigError::LongResource { .. }));
    });
}

#[test]
fn later_locks_are_free_during_the_wait_for_an_earlier_one() {
    let (mut harness, [client, other]) = harness();
    let middle = occupy(&mut harness, &other, "b");
    let call = client.start(async |caller| caller.locks.lock_all(["a", "b", "c", "d"]).await);
    harness.run_for(SETTLE_TIME);
    assert_eq!(held_locks(&mut harness, &other), ["a", "b"]);
    drop(middle);
    assert_eq!(harness.finish(&call).unwrap().leases().len(), 4);
}

#[test]
fn a_task_that_waits_for_one_of_the_locks_is_not_overtaken() {
    let (mut harness, [client]) = harness();
    harness.call(&client, async |caller| {
        let all = async {
            drop(caller.locks.acquire("b").await);
            caller.locks.lock_all(["a", "b"]).await.unwrap().token("b")
        };
        let single = async { caller.locks.acquire("b").await.unwrap().token() };
        let (all, single) = futures_util::future::join(all, single).await;
        assert!(single < all);
    });
}
