//! Noticing a restart while a lease is held.
//!
//! A long lease is extended rarely, and all its nodes could restart in between. So a process that holds one
//! probes every node whose connection has ended, and starts the rejoin that copies the lease to it. Once the
//! node votes, leases that extend automatically do so at once, which finds a missing key or a loss. While the
//! connections last, it sends nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::future::{BoxFuture, join_all};
use tokio::sync::Notify;

use super::joins::Joins;
use crate::backend::redlock::nodes::node::Node;
use crate::proto::rejoin::POLL;

/// The held leases of one lock client.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    leases: AtomicUsize,
    is_running: AtomicBool,
    /// A node that was away votes again.
    pub(crate) returned: Notify,
}

/// One held lease.
pub(crate) struct Watched(Arc<Joins>);

impl Watched {
    pub(crate) fn new(joins: &Arc<Joins>) -> Self {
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
        let mut known: Vec<_> = cluster.nodes.iter().map(|node| Known::Voting(node.link.current())).collect();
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Known {
    /// On this connection, unless it was still being opened.
    Voting(Option<u64>),
    Away,
}

async fn check(joins: &Arc<Joins>, node: &Arc<Node>, known: &mut Known) {
    if node.link.current().is_some_and(|current| *known == Known::Voting(Some(current))) {
        return;
    }
    let probed = Arc::clone(node);
    let greeting = joins.cluster.within(node, async move { probed.probe().await }).await.unwrap_or_else(Err);
    match greeting.map(|greeting| greeting.probe.record.epoch) {
        Ok(Some(_)) => {
            if std::mem::replace(known, Known::Voting(node.link.current())) != Known::Voting(None) {
                joins.watch.returned.notify_waiters();
            }
        }
        Ok(None) => {
            *known = Known::Away;
            joins.call();
        }
        Err(_) => *known = Known::Away,
    }
}
