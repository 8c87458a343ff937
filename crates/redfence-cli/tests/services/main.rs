//! The real binary with installed servers and tools. A test whose requirement is missing is reported as
//! ignored, or fails with `REDFENCE_REQUIRE_LIVE=1`.
//!
//! Each module lists its tests in `tests`; `#[test]` has no effect in this program. A listed test needs
//! Redis unless it names another requirement.

#![allow(clippy::unwrap_used, reason = "clippy recognizes only functions with #[test] as tests")]

use redfence_testing as support;

#[path = "../common/mod.rs"]
mod common;

mod advice;
mod backends;
mod connection_strings;
mod deployments;
mod doctor;
mod joins;
mod manual;
mod memory;
mod migrations;
mod min_hold;
mod operations;
mod postgres;
mod rolling;
mod secrets;
#[cfg(feature = "serve")]
mod serve;

use std::process::Command;
use std::time::Duration;

use common::{CommandOutput, SHORT_NODE_TIMEOUT, command, finish, program, redfence, servers, stalls};
use support::{Live, require_etcd, require_redis, require_zookeeper, run_live};

/// The time limit of a long test.
const LONG_TEST_TIMEOUT: Duration = Duration::from_secs(1_800);

fn main() {
    let suites = [
        advice::tests(),
        backends::tests(),
        connection_strings::tests(),
        deployments::tests(),
        doctor::tests(),
        joins::tests(),
        manual::tests(),
        manual::ticks::tests(),
        memory::tests(),
        migrations::tests(),
        min_hold::tests(),
        operations::tests(),
        postgres::tests(),
        rolling::tests(),
        secrets::tests(),
        #[cfg(feature = "serve")]
        serve::tests(),
    ];
    run_live(suites.into_iter().flatten().collect());
}

/// Returns what is missing, as an error.
type Requirement = fn() -> Result<(), String>;

fn needing(requirement: Requirement, tests: Vec<Live>) -> Vec<Live> {
    tests.into_iter().map(|test| test.needing(requirement)).collect()
}

/// The requirement of a test that runs everywhere.
fn no_requirement() -> Result<(), String> {
    Ok(())
}

fn require_program(name: &str) -> Result<(), String> {
    let result = Command::new(name).arg("--version").output();
    result.map(drop).map_err(|error| format!("{name} cannot be run ({error}): install it"))
}

/// The programs that the documented scripts call.
fn require_shell_tools() -> Result<(), String> {
    ["curl", "jq"].into_iter().try_for_each(require_program)
}

fn require_redis_cli() -> Result<(), String> {
    require_redis()?;
    require_program("redis-cli")
}

fn require_etcd_backend() -> Result<(), String> {
    cfg!(feature = "etcd").then_some(()).ok_or("this build is without the cargo feature etcd")?;
    require_etcd()
}

fn require_zookeeper_backend() -> Result<(), String> {
    cfg!(feature = "zookeeper").then_some(()).ok_or("this build is without the cargo feature zookeeper")?;
    require_zookeeper()
}
