use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::{AcquireError, ConfigError, RunError};

use super::{MOMENT, TTL, held, stage};

#[test]
fn the_hold_outlasts_the_work_and_its_process() {
    for crashes in [false, true] {
        let (mut stage, [first, late]) = stage();
        stage.call(&first, async |caller| {
            let begun = caller.clock.now();
            caller.locks.lock("job").max_hold(TTL * 2).min_hold(TTL * 5).run(async |_| ()).await.unwrap();
            assert!(caller.clock.now().since(begun) < MOMENT);
        });
        if crashes {
            stage.world.crash(first.host);
        }
        stage.pass(TTL * 5 - MOMENT);
        assert_eq!(held(&mut stage, &late), ["job"]);
        stage.pass(MOMENT * 2);
        assert!(held(&mut stage, &late).is_empty());
    }
}

#[test]
fn the_lock_is_released_when_both_the_hold_and_the_work_have_ended() {
    for work in [Duration::ZERO, TTL * 2] {
        let (mut stage, [first, late]) = stage();
        let _running = first.start(async move |caller| {
            caller.locks.lock("job").ttl(TTL * 60).min_hold(TTL).run(|_| caller.clock.sleep(work)).await
        });
        stage.pass(work.max(TTL) - MOMENT);
        assert_eq!(held(&mut stage, &late), ["job"]);
        stage.pass(MOMENT * 2);
        assert!(held(&mut stage, &late).is_empty());
    }
}

#[test]
fn a_hold_that_no_ttl_can_store_is_refused() {
    let (mut stage, [client]) = stage();
    let result = stage.call(&client, async |caller| {
        caller.locks.lock("job").min_hold(Duration::MAX).run(async |_| ()).await
    });
    assert!(matches!(result, Err(RunError::Acquire(AcquireError::Config(ConfigError::OutOfRange { .. })))));
}
