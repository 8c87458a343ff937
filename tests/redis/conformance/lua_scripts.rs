//! The part of the conformance suite that plain `cargo test` runs: the lock's Lua scripts reply like the
//! specification that the models search. `main.rs` is the whole suite.

#![allow(dead_code, reason = "the whole suite uses the rest")]

use redfence_testing as support;

// The test servers need Unix.
#[cfg(unix)]
mod calls;
#[cfg(unix)]
mod pair;
#[cfg(unix)]
mod sequence;
#[cfg(unix)]
mod specification;
#[cfg(unix)]
mod version;
#[cfg(unix)]
mod wire;

fn main() {
    support::run_live();
}
