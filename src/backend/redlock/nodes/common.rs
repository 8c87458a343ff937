//! What all nodes of one lock client share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio_util::task::TaskTracker;

use super::notifications::Notifications;
use super::numbers::Numbers;
use crate::backend::BackendConfig;
use crate::backend::connect::Executor;
use crate::backend::redlock::transport::Limits;
use crate::backend::redlock::wire::layout::Layout;
use crate::lease::clock::{Clock, Entropy};
use crate::proto::{NodeId, Quorum};
use crate::sync::Mutex;

pub(crate) struct Common {
    pub(crate) settings: BackendConfig,
    pub(crate) quorum: Quorum,
    pub(crate) limits: Limits,
    /// The work that a drain waits for.
    pub(crate) tasks: TaskTracker,
    pub(crate) executor: Arc<Executor>,
    pub(crate) layout: Arc<Layout>,
    pub(crate) notifications: Notifications,
    pub(crate) numbers: Numbers,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    /// The longest TTL that was asked for, in milliseconds.
    pub(crate) longest: AtomicU64,
    /// The largest token or counter that the nodes have reported.
    pub(crate) highest: AtomicU64,
    /// The life of each server, and under which address it was seen.
    pub(crate) lives: Mutex<Vec<(NodeId, String, String)>>,
    #[cfg(feature = "metrics")]
    pub(crate) votes: crate::metrics::Votes,
}

impl Common {
    /// Another address at which this very server was seen.
    pub(super) fn seen_elsewhere(&self, node: NodeId, address: &str, life: &str) -> Option<String> {
        let mut lives = self.lives.lock();
        lives.retain(|(seen, ..)| *seen != node);
        let other = lives.iter().find(|(.., other)| other == life).map(|(_, address, _)| address.clone());
        // One of its addresses can be used, however often it is greeted.
        if other.is_none() {
            lives.push((node, address.to_owned(), life.to_owned()));
        }
        other
    }
}
