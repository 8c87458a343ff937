//! The embedded node, the node specification and a real Redis must give the same replies.
//!
//! Each test sends the same requests to an embedded node and a `redis-server`, and compares the replies.
//! Where the specification (`proto::rejoin::Server`) can express a request, it is compared too. Sequences are
//! generated from a seed. `REDFENCE_CONFORMANCE_RUNS` sets their number (a few seconds' worth by default),
//! and `REDFENCE_CONFORMANCE_SEED` the first seed. A failure prints its seed, and only the steps that it
//! needs.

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
mod sequence;
mod specification;
mod version;
mod waitlist;
mod wire;

fn main() {
    support::run_live();
}
