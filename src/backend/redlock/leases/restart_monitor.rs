//! Noticing a restart while a lease is held.
//!
//! A long lease is extended rarely, and all its nodes could restart between two extensions. While a lease is
//! held, the monitor therefore probes every node whose connection has ended, and starts the rejoin that
//! copies the lease to that node. Once the node votes, leases with automatic extension are extended at once,
//! which reveals a missing key or a loss. While all connections stay open, the monitor sends nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::future::{BoxFuture, join_all};

use super::drivers::Drivers;
use crate::backend::redlock::nodes::Node;
use crate::backend::redlock::recovery::Joins;
use crate::proto::rejoin::POLL;

/// Counts the held leases of one lock client, and probes the nodes while there are any.
pub(super) struct RestartMonitor {
    pub(super) joins: Arc<Joins>,
    drivers: Arc<Drivers>,
    leases: AtomicUsize,
    is_running: AtomicBool,
}

/// One held lease.
pub(super) struct MonitoredLease(Arc<RestartMonitor>);

impl RestartMonitor {
    pub(super) fn new(joins: Arc<Joins>, drivers: Arc<Drivers>) -> Arc<Self> {
        Arc::new(Self { joins, drivers, leases: AtomicUsize::new(0), is_running: AtomicBool::new(false) })
    }

    pub(super) fn add(self: &Arc<Self>) -> MonitoredLease {
        self.leases.fetch_add(1, Ordering::SeqCst);
        if !self.is_running.load(Ordering::SeqCst)
            && self.joins.may_run()
            && !self.is_running.swap(true, Ordering::SeqCst)
        {
            self.joins.cluster.executor.spawn(run(Running(Arc::clone(self))));
        }
        MonitoredLease(Arc::clone(self))
    }
}

impl Drop for MonitoredLease {
    fn drop(&mut self) {
        self.0.leases.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Marks the task as stopped when it ends, also by the shutdown of its runtime.
struct Running(Arc<RestartMonitor>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.is_running.store(false, Ordering::SeqCst);
    }
}

fn run(running: Running) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let restart_monitor = Arc::clone(&running.0);
        let cluster = &restart_monitor.joins.cluster;
        let mut known: Vec<_> =
            cluster.nodes.iter().map(|node| NodeStatus::Voting(node.link.current())).collect();
        loop {
            cluster.clock.sleep(POLL).await;
            if restart_monitor.leases.load(Ordering::SeqCst) == 0 {
                drop(running);
                // Start a new task if a lease began just now: it saw this task running, and started none.
                if restart_monitor.leases.load(Ordering::SeqCst) > 0 {
                    drop(restart_monitor.add());
                }
                return;
            }
            let checks = cluster
                .nodes
                .iter()
                .zip(&mut known)
                .map(|(node, known)| check(&restart_monitor, node, known));
            join_all(checks.collect::<Vec<_>>()).await;
        }
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum NodeStatus {
    /// The node votes. Has the generation of its connection, unless that was still being opened.
    Voting(Option<u64>),
    Away,
}

async fn check(
    RestartMonitor { joins, drivers, .. }: &RestartMonitor,
    node: &Arc<Node>,
    known: &mut NodeStatus,
) {
    if node.link.current().is_some_and(|current| *known == NodeStatus::Voting(Some(current))) {
        return;
    }
    let probed = Arc::clone(node);
    let handshake =
        joins.cluster.with_timeout(node, async move { probed.probe().await }).await.unwrap_or_else(Err);
    match handshake.map(|handshake| handshake.probe.record.epoch) {
        Ok(Some(_)) => {
            if std::mem::replace(known, NodeStatus::Voting(node.link.current())) != NodeStatus::Voting(None) {
                drivers.node_returned();
            }
        }
        Ok(None) => {
            *known = NodeStatus::Away;
            joins.start();
        }
        Err(_) => *known = NodeStatus::Away,
    }
}
