//! What all nodes of one lock client share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio_util::task::TaskTracker;

use super::counters::Counters;
use super::identities::Identities;
use super::notifications::Notifications;
use crate::backend::BackendConfig;
use crate::backend::redlock::transport::Limits;
use crate::backend::redlock::wire::layout::Layout;
use crate::lease::clock::{Clock, Entropy};
use crate::net::connect::Executor;
use crate::proto::Quorum;

pub(crate) struct ClientContext {
    pub(crate) settings: BackendConfig,
    pub(crate) quorum: Quorum,
    pub(crate) limits: Limits,
    /// The work that a drain waits for.
    pub(crate) tasks: TaskTracker,
    pub(crate) executor: Arc<Executor>,
    pub(crate) layout: Arc<Layout>,
    pub(crate) notifications: Notifications,
    pub(crate) counters: Counters,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    /// The longest TTL that was asked for, in milliseconds.
    pub(crate) max_ttl_ms: AtomicU64,
    /// An upper bound of the tokens and counters that the nodes have reported.
    pub(crate) counter_bound: AtomicU64,
    /// Whether a handshake may convert an older node record.
    pub(crate) upgrade_nodes: bool,
    pub(crate) identities: Identities,
    #[cfg(feature = "metrics")]
    pub(crate) votes: crate::metrics::Votes,
}
