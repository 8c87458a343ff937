//! One suite of cases for the back ends with a queue, run on real etcd, ZooKeeper and PostgreSQL servers.

use redfence_testing as support;

mod access;
mod child;
mod config;
mod connections;
mod election;
mod ensemble;
mod exclusion;
mod failover;
mod foreign;
mod frozen;
mod holding;
mod inputs;
mod inspection;
mod metrics;
mod passwords;
mod primitives;
mod queue;
mod recorded;
mod reference;
mod semaphore;
mod service;
mod sessions;

pub(crate) use child::run_if_child;

pub(crate) fn tests() -> Vec<support::Live> {
    let modules = [
        config::tests(),
        access::tests(),
        passwords::tests(),
        election::tests(),
        exclusion::tests(),
        queue::tests(),
        holding::tests(),
        semaphore::tests(),
        primitives::tests(),
        inspection::tests(),
        metrics::tests(),
        frozen::tests(),
        connections::tests(),
        sessions::tests(),
        ensemble::tests(),
        failover::tests(),
        foreign::tests(),
        recorded::tests(),
        reference::tests(),
    ];
    modules.into_iter().flatten().map(|test| if is_long(test.name()) { test.long() } else { test }).collect()
}

/// These cases start, stop or load several members.
fn is_long(name: &str) -> bool {
    let path: Vec<_> = name.split("::").collect();
    matches!(
        path[..],
        ["etcd" | "zookeeper", "connections" | "failover" | "frozen", ..] | ["zookeeper", "exclusion", ..]
    )
}
