//! Prerequisites of tests, other than servers. Each returns what is missing as an error.

use std::process::Command;

use crate::{redis_binary, require_redis};

/// For a test that runs everywhere.
pub fn require_nothing() -> Result<(), String> {
    Ok(())
}

pub fn require_program(name: &str) -> Result<(), String> {
    let result = Command::new(name).arg("--version").output();
    result.map(drop).map_err(|error| format!("{name} cannot be run ({error}): install it"))
}

/// `is_enabled` is the caller's `cfg!(feature = ...)`.
pub fn require_feature(name: &str, is_enabled: bool) -> Result<(), String> {
    is_enabled.then_some(()).ok_or_else(|| format!("this build is without the cargo feature {name}"))
}

/// A Redis server and its command-line client.
pub fn require_redis_cli() -> Result<(), String> {
    require_redis()?;
    require_program("redis-cli")
}

/// For `where_possible`, in a test whose set-up Redis 6 cannot provide.
pub fn require_redis_7() -> Result<(), String> {
    match Command::new(redis_binary()).arg("--version").output() {
        Ok(output) if output.stdout.starts_with(b"Redis server v=6.") => {
            Err("its set-up needs Redis 7".to_owned())
        }
        _ => Ok(()),
    }
}
