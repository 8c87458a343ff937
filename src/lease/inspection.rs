//! What a node knows of a lock.

use std::time::Duration;

use super::Label;
use crate::proto::message::Record;
use crate::proto::replication::Wait;

/// What a node knows of a lock and of itself.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Inspection {
    /// The owner value that signs the lock key, if the key exists.
    pub holder: Option<String>,
    /// How long the key lives on; `None` if there is no key, or no TTL.
    pub remaining: Option<Duration>,
    /// The number of the resource, which it shares with others.
    pub number: Option<u64>,
    /// What the node says of itself.
    pub record: Record,
    /// Whether the node tells one life of its server from another. Where it does not (INFO is
    /// denied), it votes after a restart, whatever it has lost.
    pub restarts_seen: bool,
    /// Who holds the lock, if the holder has said so:
    /// [`LockBuilder::label`](crate::lock::LockBuilder::label).
    pub label: Option<Label>,
    /// Why the lock was last broken by hand. Kept for a week, on Redis nodes.
    pub broken: Option<Label>,
    /// For a Redis node that grants no locks: how long that lasts if it rejoins now. This is zero unless
    /// the node is, or will be, in quarantine.
    pub rejoin_in: Option<Duration>,
    /// Whether its rejoin or its quarantine has begun.
    pub rejoining: bool,
    /// Whether an older release wrote its record, which the first write of this one converts.
    pub older_format: bool,
    /// The first 1,000 entries of a Redis node's wait list, in order.
    pub waiters: Vec<Waiter>,
    /// The server behind a Redis node.
    pub server: Option<Server>,
}

/// The Redis server that answered for a node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Server {
    /// How it was found.
    pub topology: Topology,
    /// Its address, without credentials.
    pub address: String,
    /// The replicas that must acknowledge a grant or an extension.
    pub wait: Wait,
    /// How its restarts and failovers are detected.
    pub incarnation: Incarnation,
}

/// What a Redis URL names.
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

/// Who reads a Redis server's run ID and replication ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Incarnation {
    /// The lock's scripts.
    ReadByScripts,
    /// The client, because scripts may not call `INFO`. A single node also keeps its tokens above its clock.
    ReadByClient,
    /// Nobody. A single node keeps its tokens above its clock.
    Hidden,
}

/// An entry in the wait list of a lock. The tasks of one [`DistributedLock`](crate::DistributedLock) share
/// one.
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
    /// Nobody holds the lock, and of the node nothing is known.
    pub(crate) fn free() -> Self {
        let record = Record::default();
        Self {
            holder: None,
            remaining: None,
            number: None,
            record,
            restarts_seen: true,
            label: None,
            broken: None,
            rejoin_in: None,
            older_format: false,
            rejoining: false,
            waiters: Vec::new(),
            server: None,
        }
    }
}
