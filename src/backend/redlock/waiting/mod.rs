//! Waiting for a lock that another client holds.

pub(crate) mod contention;
pub(crate) mod waitlist;
