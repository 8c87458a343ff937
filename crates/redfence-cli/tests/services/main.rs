//! The real binary with installed servers and tools. A test whose requirement is missing is reported as
//! ignored, or fails with `REDFENCE_REQUIRE_LIVE=1`.
//!
//! A test has the attribute `#[live]`; `#[test]` has no effect in this program.

#![allow(clippy::unwrap_used, reason = "clippy recognizes only functions with #[test] as tests")]

use redfence_testing as support;

#[path = "../common/mod.rs"]
mod common;

mod advice;
mod append_only;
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
mod privileges;
mod rolling;
mod secrets;
#[cfg(feature = "serve")]
mod serve;

use std::time::Duration;

use common::{CommandOutput, SHORT_NODE_TIMEOUT, command, finish, program, redfence, servers, stalls};
use support::{require_etcd, require_feature, require_program, require_zookeeper};

/// The time limit of a long test.
const LONG_TEST_TIMEOUT: Duration = Duration::from_secs(1_800);

fn main() {
    support::run_live();
}

/// The programs that the documented scripts call.
fn require_shell_tools() -> Result<(), String> {
    ["curl", "jq"].into_iter().try_for_each(require_program)
}

fn require_etcd_backend() -> Result<(), String> {
    require_feature("etcd", cfg!(feature = "etcd"))?;
    require_etcd()
}

fn require_zookeeper_backend() -> Result<(), String> {
    require_feature("zookeeper", cfg!(feature = "zookeeper"))?;
    require_zookeeper()
}
