//! What the node of a shared server must sync before it replies, if a power cut ends all its holders (`R34`).
//!
//! Every change is written before its reply, so only a power cut loses any, and only those after the latest sync.
//! A short lease without a minimum hold is not synced, nor is its release.
//!
//! Any release can open such a log without knowing this rule. The log has the bound of the token counters in place of
//! the counters, so its reader continues above every token. And its unsynced bytes are [in one page](pieces), so a
//! power cut can tear its end, but leaves no gap.
//!
//! The store syncs everything. A holder can resume its lease after the power cut, and only the record of its read
//! then keeps it from overwriting a writer that has taken no lock.

use crate::values::Ending;

/// A lease is short if it is granted for less than this many milliseconds.
pub const SHORT_LEASE_MS: u64 = 15_000;

/// The unit in which a kernel writes a file to the disk, in any order. Larger pages are multiples of it.
pub const PAGE_BYTES: usize = 4096;

/// Where the clients and the store of a server with a node of its own are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Placement {
    /// Only the processes of this machine can reach the server.
    pub has_local_clients: bool,
    /// The store is in the node's directory. At another store, a holder's write can arrive after the power cut.
    pub has_own_store: bool,
}

impl Placement {
    /// Whether a power cut ends every holder, with its requests. If not, every change is synced.
    pub const fn ends_every_holder(self) -> bool {
        self.has_local_clients && self.has_own_store
    }
}

/// Who asks the node for a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Requester {
    /// The server that contains the node.
    Server,
    /// A program with its own connection to the node, such as `redfence run`. Any of its leases may be a minimum hold.
    Other,
}

/// A change to the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// A slot's counter is raised.
    Counter,
    /// The bound of all counters is set. The log then stores it as their floor too.
    Bound,
    /// A lock key is set.
    Grant {
        /// The key's TTL.
        ttl_ms: u64,
    },
    /// The server passes a grant to an HTTP client. This adds no record, but can make the grant's record need a sync.
    Delivery {
        /// Whether the client has stated that the lease has no minimum hold. Those of 0.9.0 state nothing.
        denies_hold: bool,
    },
    /// A lease is extended.
    Extension,
    /// A key is released, or has expired.
    Removal {
        /// Whether the key's latest change needed a sync.
        was_synced: bool,
    },
    /// A tombstone is set.
    Tombstone(Ending),
    /// A name enters or leaves the index, or a tombstone expires.
    Upkeep,
    /// Anything else.
    Other,
}

/// What happens to a change before its reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Persistence {
    /// It stays in memory.
    Omitted,
    /// It is written, and so survives the process.
    Written,
    /// It is synced, and with it every earlier change.
    Synced,
}

/// How to persist a change if a power cut [ends every holder](Placement::ends_every_holder).
pub const fn persistence(change: Change, requester: Requester) -> Persistence {
    match change {
        Change::Counter => Persistence::Omitted,
        _ if matches!(requester, Requester::Other) => Persistence::Synced,
        Change::Grant { ttl_ms } if ttl_ms < SHORT_LEASE_MS => Persistence::Written,
        Change::Delivery { denies_hold: true }
        | Change::Removal { was_synced: false }
        | Change::Tombstone(Ending::Released)
        | Change::Upkeep => Persistence::Written,
        Change::Bound
        | Change::Grant { .. }
        | Change::Delivery { denies_hold: false }
        | Change::Extension
        | Change::Removal { was_synced: true }
        | Change::Tombstone(Ending::Broken)
        | Change::Other => Persistence::Synced,
    }
}

/// The part of a record that is in one page of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Piece {
    /// Whether the whole log must be synced before this piece is written.
    pub follows_sync: bool,
    /// Its length in bytes.
    pub len: usize,
}

/// How to append a record of `len` bytes to a log of `log_len` bytes: each page is synced before the next one begins.
pub fn pieces(log_len: u64, len: usize) -> impl Iterator<Item = Piece> {
    let mut used = (log_len % PAGE_BYTES as u64) as usize;
    let mut left = len;
    std::iter::from_fn(move || {
        if left == 0 {
            return None;
        }
        let piece = Piece { follows_sync: used == 0, len: left.min(PAGE_BYTES - used) };
        left -= piece.len;
        used = 0;
        Some(piece)
    })
}
