//! Noticing a restart while a lease is held.
//!
//! A long lease is extended rarely, and all its nodes could restart in between. So a process that holds one
//! probes every node whose connection has ended, and starts the rejoin that copies the lease to it. Once the
//! node votes, leases that extend automatically do so at once, which finds a missing key or a loss. While the
//! connections last, it sends nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::future::{BoxFuture, join_all};

use super::drivers::Drivers;
use crate::backend::redlock::nodes::Node;
use crate::backend::redlock::recovery::Joins;
use crate::proto::rejoin::POLL;

/// Counts the held leases of one lock client, and probes the nodes while there are any.
pub(super) struct Watch {
    pub(super) joins: Arc<Joins>,
    drivers: Arc<Drivers>,
    leases: AtomicUsize,
    is_running: AtomicBool,
}

/// One held lease.
pub(super) struct Watched(Arc<Watch>);

impl Watch {
    pub(super) fn new(joins: Arc<Joins>, drivers: Arc<Drivers>) -> Arc<Self> {
        Arc::new(Self { joins, drivers, leases: AtomicUsize::new(0), is_running: AtomicBool::new(false) })
    }

    pub(super) fn add(self: &Arc<Self>) -> Watched {
        self.leases.fetch_add(1, Ordering::SeqCst);
        if !self.is_running.load(Ordering::SeqCst)
            && self.joins.may_run()
            && !self.is_running.swap(true, Ordering::SeqCst)
        {
            self.joins.cluster.executor.spawn(run(Running(Arc::clone(self))));
        }
        Watched(Arc::clone(self))
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.0.leases.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Marks the task as stopped when it ends, also by the shutdown of its runtime.
struct Running(Arc<Watch>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.is_running.store(false, Ordering::SeqCst);
    }
}

fn run(running: Running) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let watch = Arc::clone(&running.0);
        let cluster = &watch.joins.cluster;
        let mut known: Vec<_> = cluster.nodes.iter().map(|node| Known::Voting(node.link.current())).collect();
        loop {
            cluster.clock.sleep(POLL).await;
            if watch.leases.load(Ordering::SeqCst) == 0 {
                drop(running);
                // A lease that began just now has found this task still running.
                if watch.leases.load(Ordering::SeqCst) > 0 {
                    drop(watch.add());
                }
                return;
            }
            let checks = cluster.nodes.iter().zip(&mut known).map(|(node, known)| check(&watch, node, known));
            join_all(checks.collect::<Vec<_>>()).await;
        }
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Known {
    /// The node votes. Has the generation of its connection, unless that was still being opened.
    Voting(Option<u64>),
    Away,
}

async fn check(Watch { joins, drivers, .. }: &Watch, node: &Arc<Node>, known: &mut Known) {
    if node.link.current().is_some_and(|current| *known == Known::Voting(Some(current))) {
        return;
    }
    let probed = Arc::clone(node);
    let greeting = joins.cluster.within(node, async move { probed.probe().await }).await.unwrap_or_else(Err);
    match greeting.map(|greeting| greeting.probe.record.epoch) {
        Ok(Some(_)) => {
            if std::mem::replace(known, Known::Voting(node.link.current())) != Known::Voting(None) {
                drivers.node_returned();
            }
        }
        Ok(None) => {
            *known = Known::Away;
            joins.call();
        }
        Err(_) => *known = Known::Away,
    }
}
