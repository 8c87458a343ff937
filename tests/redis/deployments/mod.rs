//! The lock and the store on common Redis deployments: Sentinel, Cluster, namespaces and managed services.

use redfence_testing as support;

mod cluster;
mod counter;
mod managed;
mod namespace;
mod primitives;
mod sentinel;
mod setup;
mod sharded;
mod tls;
