//! `min_hold` keeps a lock after its work has ended.

use std::assert_matches;
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::{AcquireError, ConfigError, RunError};

use super::{SETTLE_TIME, TTL, harness, held_locks};

#[test]
fn the_hold_outlasts_the_work_and_its_process() {
    for crashes in [false, true] {
        let (mut harness, [first, late]) = harness();
        harness.call(&first, async |caller| {
            let started_at = caller.clock.now();
            caller.locks.lock("job").max_hold(TTL * 2).min_hold(TTL * 5).run(async |_| ()).await.unwrap();
            assert!(caller.clock.now().since(started_at) < SETTLE_TIME);
        });
        if crashes {
            harness.world.crash(first.host);
        }
        harness.run_for(TTL * 5 - SETTLE_TIME);
        assert_eq!(held_locks(&mut harness, &late), ["job"]);
        harness.run_for(SETTLE_TIME * 2);
        assert!(held_locks(&mut harness, &late).is_empty());
    }
}

#[test]
fn the_lock_is_released_when_both_the_hold_and_the_work_have_ended() {
    for work in [Duration::ZERO, TTL * 2] {
        let (mut harness, [first, late]) = harness();
        let _running = first.start(async move |caller| {
            caller.locks.lock("job").ttl(TTL * 60).min_hold(TTL).run(|_| caller.clock.sleep(work)).await
        });
        harness.run_for(work.max(TTL) - SETTLE_TIME);
        assert_eq!(held_locks(&mut harness, &late), ["job"]);
        harness.run_for(SETTLE_TIME * 2);
        assert!(held_locks(&mut harness, &late).is_empty());
    }
}

#[test]
fn a_hold_that_no_ttl_can_store_is_refused() {
    let (mut harness, [client]) = harness();
    let result = harness.call(&client, async |caller| {
        caller.locks.lock("job").min_hold(Duration::MAX).run(async |_| ()).await
    });
    assert_matches!(result, Err(RunError::Acquire(AcquireError::Config(ConfigError::OutOfRange { .. }))));
}
