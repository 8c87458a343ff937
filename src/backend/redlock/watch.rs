//! Noticing a restart while a lease is held.
//!
//! A long lease is extended rarely, and all its nodes could restart in between. So a process that holds one
//! probes every node whose connection has ended, and starts the rejoin that copies the lease to it. While the
//! connections last, it sends nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::future::{BoxFuture, join_all};

use super::joins::Joins;
use super::node::Node;
use crate::proto::rejoin::POLL;

/// The held leases of one lock client.
#[derive(Debug, Default)]
pub(super) struct Watch {
    leases: AtomicUsize,
    is_running: AtomicBool,
}

/// One held lease.
pub(super) struct Watched(Arc<Joins>);

impl Watched {
    pub(super) fn new(joins: &Arc<Joins>) -> Self {
        joins.watch.leases.fetch_add(1, Ordering::SeqCst);
        if joins.may_run() && !joins.watch.is_running.swap(true, Ordering::SeqCst) {
            tokio::spawn(watch(Running(Arc::clone(joins))));
        }
        Self(Arc::clone(joins))
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.0.watch.leases.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The task. It also ends with its runtime.
struct Running(Arc<Joins>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.watch.is_running.store(false, Ordering::SeqCst);
    }
}

fn watch(running: Running) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let joins = Arc::clone(&running.0);
        let cluster = &joins.cluster;
        // The connection on which each node was last known to vote.
        let mut known: Vec<_> = cluster.nodes.iter().map(|node| node.link.current()).collect();
        loop {
            cluster.clock().sleep(POLL).await;
            if joins.watch.leases.load(Ordering::SeqCst) == 0 {
                drop(running);
                // A lease that began just now has found this task still running.
                if joins.watch.leases.load(Ordering::SeqCst) > 0 {
                    drop(Watched::new(&joins));
                }
                return;
            }
            let checks = cluster.nodes.iter().zip(&mut known).map(|(node, known)| check(&joins, node, known));
            join_all(checks.collect::<Vec<_>>()).await;
        }
    })
}

async fn check(joins: &Arc<Joins>, node: &Arc<Node>, known: &mut Option<u64>) {
    if known.is_some() && *known == node.link.current() {
        return;
    }
    let probed = Arc::clone(node);
    match joins.cluster.within(node, async move { probed.probe().await }).await {
        Ok(Ok(greeting)) if greeting.probe.record.epoch.is_some() => *known = node.link.current(),
        Ok(Ok(_)) => {
            joins.call();
        }
        Ok(Err(_)) | Err(_) => {}
    }
}
