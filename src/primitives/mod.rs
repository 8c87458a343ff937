//! Coordination primitives that are built from ordinary locks, and so work on every back end.
//!
//! [`DistributedLock::election`](crate::DistributedLock::election) elects a leader,
//! [`lock_all`](crate::DistributedLock::lock_all) acquires several locks at once, and
//! [`read`](crate::DistributedLock::read) and [`write`](crate::DistributedLock::write) form a read-write
//! lock.

mod election;
mod held;
mod readers;
mod request;
mod rwlock;
mod rwlock_driver;
mod several;

pub use election::{Candidate, Election, Leader, LeaderWatch, Term};
pub use readers::Readers;
pub use request::Request;
pub use rwlock::{MAX_READERS, Read, ReadGuard, ReadRequest, Write, WriteGuard, WriteRequest};
pub use several::{All, LeaseSet, LockAllRequest, MultiGuard};
