//! The node, its log, the store and the holders.

use redfence_proto::memory::Guarded;
use redfence_proto::node::durability::PAGE_BYTES;

/// The length of every record. The third and the sixth cross into another page, and the eighth ends with one.
pub(super) const RECORD_BYTES: usize = PAGE_BYTES * 3 / 8;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Lease {
    pub(super) token: u8,
    /// Whether its latest change needed a sync. A node assumes that of the leases that it has loaded.
    pub(super) was_synced: bool,
}

/// The data of the node, in memory or as the log gives it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Node {
    /// Without a counter, the lock's tokens continue from the floor.
    pub(super) counter: Option<u8>,
    pub(super) floor: u8,
    pub(super) high: u8,
    pub(super) lease: Option<Lease>,
}

/// What a holder knows of its lease.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Tenure {
    Valid,
    /// It still tries to write.
    Ended,
    /// The power has failed. It does nothing until it has resumed its lease.
    Suspended,
}

/// A client that has yet to write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Holder {
    pub(super) token: u8,
    pub(super) tenure: Tenure,
    /// The version that it has read. Its write does not state that, and so relies on the store's record.
    pub(super) read: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct State {
    /// Whether the running server defers syncs.
    pub(super) defers: bool,
    pub(super) node: Node,
    /// For each record, the result of loading the log up to it.
    pub(super) log: Vec<Node>,
    pub(super) synced_bytes: usize,
    pub(super) store: Guarded<()>,
    pub(super) synced_store: Guarded<()>,
    pub(super) holders: Vec<Holder>,
    pub(super) is_refused: bool,
    pub(super) grants: u8,
    pub(super) restarts: u8,
    pub(super) has_unlocked_write: bool,

    // Only the properties read the remaining fields.
    pub(super) last_token: u8,
    pub(super) writes: u8,
    /// The token of a lease that must survive a power cut: it is long or extended, or may be a minimum hold.
    pub(super) lasting: Option<u8>,
    /// The token of the latest lease that must not return: it was broken, or was lasting and is released.
    pub(super) ended: u8,
    pub(super) has_repeated_token: bool,
    pub(super) has_lost_update: bool,
    pub(super) has_lost_grant: bool,
    pub(super) has_resumed: bool,
    pub(super) has_synced_damage: bool,
}

impl State {
    pub(super) fn new(defers: bool) -> Self {
        Self { defers, log: vec![Node::default()], synced_bytes: RECORD_BYTES, ..Self::default() }
    }

    /// What a server would load from the whole log.
    pub(super) fn logged(&self) -> Node {
        self.log[self.log.len() - 1]
    }

    pub(super) fn log_bytes(&self) -> usize {
        self.log.len() * RECORD_BYTES
    }

    /// The number of whole records on the disk.
    pub(super) fn synced_records(&self) -> usize {
        self.synced_bytes / RECORD_BYTES
    }
}
