//! Notices restarts while no request would.
//!
//! A long lease is extended rarely, and all its nodes could restart between two extensions. An idle server
//! makes no requests at all. For both, the monitor reconnects to a node whose connection has ended, probes the
//! nodes, and starts a rejoin if one is needed. Once the node votes, leases with automatic extension are
//! extended at once, which reveals a missing key or a loss.
//!
//! While all connections stay open, a lease causes no probe. A watcher causes one every [`CHECK_INTERVAL`], for
//! data that is lost under an open connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::drivers::Drivers;
use crate::backend::redlock::nodes::{Cluster, Node};
use crate::backend::redlock::recovery::Joins;
use crate::proto::rejoin::POLL;

const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Watches the nodes of one lock client while it has a held lease or a watcher.
pub(crate) struct RestartMonitor {
    pub(super) joins: Arc<Joins>,
    drivers: Arc<Drivers>,
    /// The number of held leases and watchers.
    users: AtomicUsize,
    /// A watcher asks for a probe.
    is_due: AtomicBool,
    is_running: AtomicBool,
}

/// Keeps the monitor running.
pub(super) struct MonitorGuard(Arc<RestartMonitor>);

impl RestartMonitor {
    pub(super) fn new(joins: Arc<Joins>, drivers: Arc<Drivers>) -> Arc<Self> {
        Arc::new(Self { joins, drivers, users: 0.into(), is_due: false.into(), is_running: false.into() })
    }

    pub(super) fn add(self: &Arc<Self>) -> MonitorGuard {
        self.users.fetch_add(1, Ordering::SeqCst);
        self.start();
        MonitorGuard(Arc::clone(self))
    }

    /// Keeps the nodes voting. It ends only if this client may not join nodes.
    pub(crate) async fn watch(self: &Arc<Self>) {
        self.is_due.store(true, Ordering::SeqCst);
        let _guard = self.add();
        while self.joins.may_run() {
            self.joins.cluster.clock.sleep(CHECK_INTERVAL).await;
            self.is_due.store(true, Ordering::SeqCst);
            // The task may have ended with the runtime of a lease.
            self.start();
        }
    }

    fn start(self: &Arc<Self>) {
        if self.is_running.load(Ordering::SeqCst) || !self.joins.may_run() {
            return;
        }
        // Several callers can get this far. Only the one that sets the flag starts the task.
        let was_running = self.is_running.swap(true, Ordering::SeqCst);
        if !was_running {
            self.joins.cluster.executor.spawn(run(Running(Arc::clone(self))));
        }
    }

    /// Probes all nodes, and starts a rejoin if they need one. Returns whether they do.
    async fn probe(&self, statuses: &mut [NodeStatus]) -> bool {
        let cluster = &self.joins.cluster;
        let request = |node: Arc<Node>| {
            let known = statuses[node.id.index()].connection;
            async move {
                // The settings of an idle server are checked only once for each connection.
                let may_check_settings = known.is_none() || known != node.link.current();
                let reply = node.peek_with(may_check_settings).await;
                Ok((reply, node.link.current()))
            }
        };
        let answers = cluster.request_all(request).await;
        let mut handshakes = Vec::new();
        for (line, status) in answers.iter().zip(statuses) {
            let answer = line.answer.as_ref().ok();
            let handshake = answer.and_then(|(reply, _)| reply.as_ref().ok());
            let votes = handshake.is_some_and(|handshake| handshake.probe.record.epoch.is_some());
            let connection = match answer {
                // Recording no connection makes the monitor probe this node again.
                Some((Err(error), _)) if !error.is_permanent() => None,
                Some((_, connection)) => *connection,
                None => None,
            };
            let before = std::mem::replace(status, NodeStatus { connection, votes });
            let has_returned = votes && before != *status && before != NodeStatus::CONNECTING;
            if has_returned {
                self.drivers.node_returned(line.node);
            }
            handshakes.push(handshake);
        }
        let needs_rejoin = cluster.needs_rejoin(&handshakes);
        if needs_rejoin {
            self.joins.start();
        }
        needs_rejoin
    }
}

impl Drop for MonitorGuard {
    fn drop(&mut self) {
        self.0.users.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Marks the task as stopped when it ends, also by the shutdown of its runtime.
struct Running(Arc<RestartMonitor>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.is_running.store(false, Ordering::SeqCst);
    }
}

/// What the latest probe of a node has found.
#[derive(Clone, Copy, PartialEq, Eq)]
struct NodeStatus {
    /// The generation of the connection on which it has answered.
    connection: Option<u64>,
    votes: bool,
}

impl NodeStatus {
    /// Its connection was still being opened when the monitor started.
    const CONNECTING: Self = Self { connection: None, votes: true };
}

fn run(running: Running) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let monitor = Arc::clone(&running.0);
        let cluster = &monitor.joins.cluster;
        let assumed = |node: &Arc<Node>| NodeStatus { connection: node.link.current(), votes: true };
        let mut statuses: Vec<_> = cluster.nodes.iter().map(assumed).collect();
        let mut needs_rejoin = false;
        loop {
            let has_new_connection = cluster.nodes.iter().zip(&statuses).any(|(node, status)| {
                node.link.current().is_some_and(|current| status.connection != Some(current))
            });
            let is_due = monitor.is_due.swap(false, Ordering::SeqCst);
            if is_due || has_new_connection || needs_rejoin {
                needs_rejoin = monitor.probe(&mut statuses).await;
            }
            cluster.clock.sleep(POLL).await;
            if monitor.users.load(Ordering::SeqCst) == 0 {
                drop(running);
                // Start a new task if a lease began just now: it saw this task running, and started none.
                if monitor.users.load(Ordering::SeqCst) > 0 {
                    monitor.start();
                }
                return;
            }
            reconnect(cluster).await;
        }
    })
}

/// Tries to connect to the nodes that have no connection. Returns when one attempt has succeeded, or after
/// a node timeout. The other attempts continue.
async fn reconnect(cluster: &Cluster) {
    let closed = cluster.nodes.iter().filter(|node| node.link.current().is_none());
    let attempts: FuturesUnordered<_> = closed.map(|node| node.link.connect().boxed()).collect();
    if !attempts.is_empty() {
        let _ = tokio::time::timeout(cluster.settings.node_timeout, attempts.any(std::future::ready)).await;
    }
}
