//! The lock and the store on Redis as people run it: under Sentinel, as a cluster, in a namespace, and managed.

use redfence_testing as support;

mod cluster;
mod counter;
mod managed;
mod namespace;
mod primitives;
mod sentinel;
mod setup;
mod tls;

pub(crate) fn tests() -> Vec<support::Live> {
    let subjects = [
        sentinel::tests(),
        cluster::tests(),
        namespace::tests(),
        managed::tests(),
        tls::tests(),
        primitives::tests(),
    ];
    subjects.into_iter().flatten().collect()
}
