//! The lock and the store on common Redis deployments: Sentinel, Cluster, namespaces and managed services.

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
    let modules = [
        sentinel::tests(),
        cluster::tests(),
        namespace::tests(),
        managed::tests(),
        tls::tests(),
        primitives::tests(),
    ];
    modules.into_iter().flatten().collect()
}
