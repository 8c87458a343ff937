//! How back ends differ, as values that a program can ask for.

use std::time::Duration;

/// The properties of a back end, as returned by
/// [`DistributedLock::capabilities`](crate::DistributedLock::capabilities).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Capabilities {
    /// Whether waiters are served in order of arrival. On Redis, faults can disturb that order.
    pub fair: bool,
    /// Whether the service itself issues the fencing token, as etcd does with its revision. Otherwise
    /// the token is a counter on which a quorum of nodes agrees.
    pub native_token: bool,
    /// Whether an extension always renews for the TTL that the lease was granted with.
    pub fixed_ttl: bool,
    /// Whether another process can extend a lease, given its owner value.
    pub extend_by_owner: bool,
    /// The minimum TTL. A shorter one is rejected or raised to this. etcd and ZooKeeper may grant a
    /// longer TTL than requested; [`Lease::remaining`](crate::Lease::remaining) returns the actual
    /// validity.
    pub min_ttl: Duration,
}
