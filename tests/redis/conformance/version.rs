//! The embedded node imitates Redis 7.0. Other versions, and Valkey, word their errors differently, and
//! differ in details of Lua and of the protocol. They must still agree on everything that the lock's scripts
//! do.

use std::process::Command;
use std::sync::LazyLock;

use crate::support::redis_binary;
use crate::wire::RedisReply;

static IS_REDIS_7_0: LazyLock<bool> = LazyLock::new(|| {
    let output = Command::new(redis_binary()).arg("--version").output();
    output.is_ok_and(|output| output.stdout.starts_with(b"Redis server v=7.0."))
});

/// For tests that compare details of the imitation.
pub(crate) fn require_redis_7_0() -> Result<(), String> {
    match *IS_REDIS_7_0 {
        true => Ok(()),
        false => Err("it compares details of Redis 7.0, which the embedded node imitates".to_owned()),
    }
}

/// With a server other than Redis 7.0, gives its error the embedded node's wording if both have the same
/// code.
pub(crate) fn reworded(real: RedisReply, embedded: &RedisReply) -> RedisReply {
    match (&real, embedded) {
        (RedisReply::Error(one), RedisReply::Error(other)) if !*IS_REDIS_7_0 && code(one) == code(other) => {
            embedded.clone()
        }
        _ => real,
    }
}

/// The first word of an error. Redis 6 wraps the error of a command that a script calls in a message of its
/// own.
fn code(error: &str) -> &str {
    let wrapped = error.strip_prefix("ERR Error running script").and_then(|rest| rest.splitn(3, ": ").nth(2));
    let mut first_words = wrapped.into_iter().chain([error]).filter_map(|text| text.split(' ').next());
    first_words.find(|word| word.bytes().all(|byte| byte.is_ascii_uppercase())).unwrap_or(error)
}
