//! The state of a lock on one node.

use std::time::Duration;

use super::Label;
use crate::proto::connection::replication::Wait;
use crate::proto::values::Record;

/// The state of one lock on one node, and the state of that node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Inspection {
    /// The owner value stored in the lock key, if the key exists.
    pub holder: Option<String>,
    /// The key's remaining TTL; `None` if there is no key, or it has no TTL.
    pub remaining: Option<Duration>,
    /// On Redis, the node's token counter for this lock's hash slot, which other locks share. On other
    /// back ends, the holder's token.
    pub counter: Option<u64>,
    /// The node record, which includes the node's epoch if it votes.
    pub record: Record,
    /// Whether restarts of this node are detected. If not, because `INFO` is denied, the node keeps its
    /// vote after a restart even if it has lost data.
    pub restarts_seen: bool,
    /// The holder's [label](crate::lock::LockBuilder::label), if it set one.
    pub label: Option<Label>,
    /// The reason given when the lock was last broken. Only Redis nodes keep it, for a week.
    pub broken: Option<Label>,
    /// How long a Redis node that grants no locks would still refuse them if it rejoined now. This is zero
    /// unless a quarantine is in force or is needed.
    pub rejoin_in: Option<Duration>,
    /// Whether the node's rejoin or quarantine has begun.
    pub rejoining: bool,
    /// Whether an older release wrote the node record. The first write by this release converts it.
    pub older_format: bool,
    /// The first 1,000 entries of a Redis node's wait list, in order.
    pub waiters: Vec<Waiter>,
    /// The server behind a Redis node.
    pub server: Option<Server>,
    /// The node may have lost a valid lease, so a key that it lacks does not show that the lock is free.
    pub(crate) may_lack_leases: bool,
}

/// The Redis server that answered for a node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Server {
    /// The kind of deployment that it belongs to.
    pub topology: Topology,
    /// Its address, without credentials.
    pub address: String,
    /// The replicas that must acknowledge a grant or an extension.
    pub wait: Wait,
    /// How its restarts and failovers are detected.
    pub incarnation: Incarnation,
}

/// The kind of deployment that a Redis URL refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Topology {
    /// One address: `redis://`.
    Standalone,
    /// A primary that Sentinels monitor: `redis+sentinel://`.
    Sentinel,
    /// A Redis Cluster: `redis+cluster://`.
    Cluster,
}

/// How a Redis server's run ID and replication ID are read, which reveal its restarts and failovers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Incarnation {
    /// The lock's scripts read both IDs on the server.
    ReadByScripts,
    /// The client reads both IDs, because scripts may not call `INFO`. If there is only one node, its tokens
    /// also stay above its clock's time in microseconds.
    ReadByClient,
    /// The IDs cannot be read. If there is only one node, its tokens stay above its clock's time in
    /// microseconds.
    Hidden,
}

/// An entry in the wait list of a lock. All tasks of one [`DistributedLock`](crate::DistributedLock) share
/// one entry.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Waiter {
    /// Identifies the entry across nodes.
    pub id: String,
    /// Smaller tickets are served first.
    pub ticket: u64,
    /// The waiter's label, which may be empty, and when it entered the list.
    pub label: Label,
}

impl Inspection {
    /// A free lock, without information about the node.
    pub(crate) fn free() -> Self {
        let record = Record::default();
        Self {
            holder: None,
            remaining: None,
            counter: None,
            record,
            restarts_seen: true,
            label: None,
            broken: None,
            rejoin_in: None,
            older_format: false,
            rejoining: false,
            waiters: Vec::new(),
            server: None,
            may_lack_leases: false,
        }
    }
}

/// Where a listing finds the locks of a Redis node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ListFrom {
    /// A scan of the server.
    AllKeys,
    /// The index of leases and a short scan, unless the node's index is incomplete.
    Index,
}
