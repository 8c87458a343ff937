//! The chaos program with only its worker, for `REDFENCE_CHAOS_FIRST_WORKER`. It replaces `main.rs` in the
//! checkout of a release, whose test runner cannot build the tests.

#![allow(dead_code, reason = "the modules also serve the tests")]

use redfence_testing as support;

mod readers;
mod store;
mod updater;
mod worker;
mod workload;

fn main() {
    worker::run_if_worker();
}
