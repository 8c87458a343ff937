//! What all nodes of one lock client share.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use redis::PushInfo;
use tokio_util::task::TaskTracker;

use super::notifications::Notifications;
use super::numbers::Numbers;
use crate::backend::redlock::transport::{Limits, Observer, Pump};
use crate::backend::redlock::wire::layout::Layout;
use crate::lease::clock::Clock;
use crate::proto::{NodeId, Ttl};

/// Runs the connections and the sessions.
pub(crate) trait Host: fmt::Debug + Send + Sync {
    /// Runs this pump until its connection ends.
    fn adopt(&self, node: NodeId, generation: u64, pump: Pump);

    /// Tells every session that a node which was away votes again.
    fn node_returned(&self);
}

#[derive(Debug)]
pub(crate) struct Common {
    pub(crate) limits: Limits,
    pub(crate) host: Arc<dyn Host>,
    /// The work that a drain waits for.
    pub(crate) tasks: TaskTracker,
    pub(crate) layout: Arc<Layout>,
    pub(crate) notifications: Arc<Notifications>,
    pub(crate) numbers: Arc<Numbers>,
    pub(crate) clock: Arc<dyn Clock>,
    /// How many nodes there are, if they are greeted: classic Redlock has no node record.
    pub(crate) greets: Option<usize>,
    /// The longest TTL that was asked for, in milliseconds.
    pub(crate) longest: AtomicU64,
    /// The largest token or counter that the nodes have reported.
    pub(crate) highest: AtomicU64,
    /// The mutant that lets empty nodes vote is in force. Never, as shipped.
    pub(crate) empty_votes: bool,
    /// The life of each server, and under which address it was seen.
    pub(crate) lives: std::sync::Mutex<Vec<(NodeId, String, String)>>,
    #[cfg(feature = "metrics")]
    pub(crate) votes: crate::metrics::Votes,
}

impl Common {
    pub(crate) fn longest(&self) -> Ttl {
        Ttl::from_millis(self.longest.load(Ordering::Relaxed)).unwrap_or(Ttl::MAX)
    }

    pub(crate) fn highest(&self) -> u64 {
        self.highest.load(Ordering::Relaxed)
    }

    /// Another address at which this very server was seen.
    pub(super) fn seen_elsewhere(&self, node: NodeId, address: &str, life: &str) -> Option<String> {
        let mut lives = self.lives.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        lives.retain(|(seen, ..)| *seen != node);
        let other = lives.iter().find(|(.., other)| other == life).map(|(_, address, _)| address.clone());
        // One of its addresses can be used, however often it is greeted.
        if other.is_none() {
            lives.push((node, address.to_owned(), life.to_owned()));
        }
        other
    }
}

impl Observer for Common {
    fn opened(&self, node: NodeId, generation: u64, pump: Pump) {
        self.host.adopt(node, generation, pump);
        self.notifications.deaf(node);
    }

    fn pushed(&self, node: NodeId, push: &PushInfo) {
        self.notifications.notify(node, push, &self.layout, &self.numbers);
    }

    fn closed(&self, node: NodeId) {
        self.notifications.deaf(node);
    }
}
