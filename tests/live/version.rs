//! Tests whose set-up Redis 6 cannot provide.

use std::process::Command;

use redfence_testing::{Live, redis_binary};

/// Reports these tests as ignored on Redis 6.
pub(super) fn since_redis_7(tests: Vec<Live>) -> impl Iterator<Item = Live> {
    let possible = || match Command::new(redis_binary()).arg("--version").output() {
        Ok(output) if output.stdout.starts_with(b"Redis server v=6.") => {
            Err("its set-up needs Redis 7".to_owned())
        }
        _ => Ok(()),
    };
    tests.into_iter().map(move |test| test.where_possible(possible))
}
