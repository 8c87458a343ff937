//! The status that a member of etcd or ZooKeeper reports.

use std::time::Duration;

#[derive(Debug)]
pub(crate) struct Member {
    /// The host and port, without credentials.
    pub(crate) address: String,
    pub(crate) round_trip: Duration,
    pub(crate) status: Result<MemberStatus, String>,
}

#[derive(Debug, Default)]
pub(crate) struct MemberStatus {
    pub(crate) server: String,
    /// No lock is granted without a leader. `None` if the member requires a login to report its status.
    pub(crate) has_leader: Option<bool>,
    /// Whether this is a ZooKeeper server that belongs to no ensemble.
    pub(super) is_standalone: bool,
    /// Only etcd reports this.
    pub(super) cluster_id: Option<u64>,
    pub(super) outstanding_requests: u64,
    /// Active etcd alarms, such as `NOSPACE`.
    pub(super) alarms: Vec<String>,
    pub(super) history: History,
}

/// Whether etcd keeps every old revision of its keys.
#[derive(Debug, Default)]
#[cfg_attr(not(feature = "etcd"), allow(dead_code, reason = "only etcd reports it"))]
pub(super) enum History {
    /// The member is ZooKeeper, or has reported no status.
    #[default]
    NotAsked,
    /// Reading keys needs a login.
    Unreadable,
    Compacted,
    Whole {
        revisions: i64,
    },
}
