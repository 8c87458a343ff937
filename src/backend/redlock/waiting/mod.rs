//! Waiting for a lock that another client holds.

pub(crate) mod waitlist;
