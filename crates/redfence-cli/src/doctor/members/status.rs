//! The status that a member of etcd or ZooKeeper reports.

use std::time::Duration;

#[derive(Debug)]
pub(crate) struct Member {
    /// The host and port, without credentials.
    pub(crate) address: String,
    pub(crate) round_trip: Duration,
    pub(crate) said: Result<Said, String>,
}

#[derive(Debug, Default)]
pub(crate) struct Said {
    pub(crate) server: String,
    /// No lock is granted without a leader. `None` if the member requires a login to report its status.
    pub(crate) led: Option<bool>,
    /// Whether this is a ZooKeeper server that belongs to no ensemble.
    pub(super) alone: bool,
    /// Only etcd reports this.
    pub(super) cluster: Option<u64>,
    pub(super) waiting: u64,
    /// Active etcd alarms, such as `NOSPACE`.
    pub(super) alarms: Vec<String>,
}
