//! The lock and the store on Redis as people run it: under Sentinel, as a cluster, in a namespace, and managed.

use redfence_testing as support;

mod cluster;
mod counter;
mod managed;
mod namespace;
mod sentinel;
mod setup;

fn main() {
    let subjects = [sentinel::tests(), cluster::tests(), namespace::tests(), managed::tests()];
    support::run_live_at_once(subjects.into_iter().flatten().collect(), 3);
}
