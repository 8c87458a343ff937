//! Keeps this client subscribed at each node while it holds a lease, so that a [roll call] finds it.
//!
//! It unsubscribes half a second after its last lease, or at a roll call. A series of locks thus costs one subscription.
//!
//! [roll call]: crate::proto::rejoin::Rejoin::calls_roll

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use redis::Value;

use crate::backend::redlock::nodes::{Cluster, Node};
use crate::backend::redlock::transport::{Connection, Fault};
use crate::proto::rejoin::POLL;
use crate::proto::values::tally::MAX_NODES;

pub(crate) struct Presence {
    cluster: Arc<Cluster>,
    leases: AtomicUsize,
    /// For each node, whether its task is running.
    is_running: [AtomicBool; MAX_NODES],
}

/// Stands for one held lease.
pub(crate) struct PresenceGuard(Arc<Presence>);

impl Drop for PresenceGuard {
    fn drop(&mut self) {
        self.0.leases.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Marks a node's task as stopped when it ends, also by the shutdown of its runtime.
struct Running(Arc<Presence>, Arc<Node>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.is_running[self.1.id.index()].store(false, Ordering::SeqCst);
    }
}

impl Presence {
    pub(super) fn new(cluster: Arc<Cluster>) -> Arc<Self> {
        Arc::new(Self { cluster, leases: 0.into(), is_running: std::array::from_fn(|_| false.into()) })
    }

    pub(crate) fn add(self: &Arc<Self>) -> PresenceGuard {
        self.leases.fetch_add(1, Ordering::SeqCst);
        // Classic mode has no bootstrap.
        if self.cluster.layout.is_fenced {
            self.cluster.nodes.iter().for_each(|node| self.start(node));
        }
        PresenceGuard(Arc::clone(self))
    }

    fn has_leases(&self) -> bool {
        self.leases.load(Ordering::SeqCst) > 0
    }

    fn start(self: &Arc<Self>, node: &Arc<Node>) {
        if !self.is_running[node.id.index()].swap(true, Ordering::SeqCst) {
            self.cluster.executor.spawn(attend(Running(Arc::clone(self), Arc::clone(node))));
        }
    }
}

async fn attend(running: Running) {
    let presence = Arc::clone(&running.0);
    let node = Arc::clone(&running.1);
    let cluster = &presence.cluster;
    // The generation of the connection. This task opens none: the lease's own requests do.
    let mut subscribed = None;
    loop {
        if node.link.current().is_some_and(|current| subscribed != Some(current)) {
            subscribed = send(&node, "SUBSCRIBE").await;
        }
        tokio::select! {
            biased;
            () = cluster.notifications.roll_call(node.id) => {}
            () = cluster.clock.sleep(POLL) => {}
        }
        if !presence.has_leases() {
            break;
        }
    }
    if subscribed.is_some() && subscribed == node.link.current() {
        send(&node, "UNSUBSCRIBE").await;
    }
    drop(running);
    // A lease that began just now saw this task running, and started none.
    if presence.has_leases() {
        presence.start(&node);
    }
}

/// Returns the generation of the connection, even if an ACL denies the command, which is then not repeated on it.
async fn send(node: &Node, command: &str) -> Option<u64> {
    let channel = &node.holders_channel();
    let sending = |connection: Connection, generation| async move {
        let _ = connection.query::<Value>((command, channel)).await;
        Ok::<_, Fault>(generation)
    };
    node.link.with_patience(None, sending).await.ok()
}
