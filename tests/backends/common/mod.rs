//! One suite of cases for the back ends with a queue, run on real etcd, ZooKeeper and PostgreSQL servers.

use redfence_testing as support;

#[cfg(all(feature = "etcd", feature = "zookeeper"))]
mod access;
mod child;
mod config;
mod connections;
mod election;
mod ensemble;
mod exclusion;
#[cfg(feature = "etcd")]
mod failover;
#[cfg(all(feature = "etcd", feature = "zookeeper"))]
mod foreign;
mod frozen;
mod holding;
mod inputs;
mod inspection;
mod metrics;
#[cfg(feature = "etcd")]
mod passwords;
mod primitives;
mod queue;
mod recorded;
mod reference;
mod semaphore;
mod service;
#[cfg(all(feature = "etcd", feature = "zookeeper"))]
mod sessions;
mod slow_service;

pub(crate) use child::run_if_child;
