//! The embedded node, the reference behind it, and a real Redis must answer the same.
//!
//! Each test asks an embedded node and a `redis-server` the same things and compares the answers,
//! bytes and all; where the reference can express the question, `proto::rejoin::node::Node`
//! is asked as well. Sequences are drawn from a seed. `REDFENCE_CONFORMANCE_RUNS` sets
//! how many (a few seconds' worth by default), `REDFENCE_CONFORMANCE_SEED` where to begin; a
//! failure names its own seed and is cut down to the steps that it needs.

use redfence_testing as support;

mod batches;
mod calls;
mod commands;
mod edits;
mod expiry;
mod index;
mod locks;
mod lua;
mod pair;
mod protocol;
mod redis_cli;
mod reference;
mod sequence;
mod version;
mod waitlist;
mod wire;

fn main() {
    let tests = [
        locks::tests(),
        batches::tests(),
        edits::tests(),
        commands::tests(),
        lua::tests(),
        protocol::tests(),
        expiry::tests(),
        reference::tests(),
        index::tests(),
        waitlist::tests(),
        redis_cli::tests(),
    ];
    support::run_live(tests.into_iter().flatten().collect());
}
