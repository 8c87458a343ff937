//! Finds the `redis-server` program and its version.

use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

/// The binary: `REDFENCE_REDIS_SERVER`, or `redis-server` on the path.
pub fn redis_binary() -> PathBuf {
    std::env::var_os("REDFENCE_REDIS_SERVER").map_or_else(|| "redis-server".into(), PathBuf::from)
}

/// Checks that Redis can be started on this machine. The error says what is missing.
pub fn require_redis() -> Result<(), String> {
    static FOUND: OnceLock<Result<(), String>> = OnceLock::new();
    FOUND.get_or_init(find_redis).clone()
}

/// The major version of [`redis_binary`].
#[cfg(unix)]
pub(crate) fn major_version() -> u32 {
    static VERSION: OnceLock<u32> = OnceLock::new();
    *VERSION.get_or_init(|| {
        let stdout = Command::new(redis_binary()).arg("--version").output().map(|output| output.stdout);
        let stdout = String::from_utf8(stdout.unwrap_or_default()).unwrap_or_default();
        let version =
            stdout.split(' ').find_map(|word| word.strip_prefix("v=")?.split('.').next()?.parse().ok());
        version.unwrap_or(7)
    })
}

fn find_redis() -> Result<(), String> {
    let binary = redis_binary();
    let shown = binary.display();
    let hint = "install redis-server, or name one in REDFENCE_REDIS_SERVER";
    match Command::new(&binary).arg("--version").output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!("{shown} --version ends with {}: {hint}", output.status)),
        Err(error) => Err(format!("{shown} cannot be run ({error}): {hint}")),
    }
}
