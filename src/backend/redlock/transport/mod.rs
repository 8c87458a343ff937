//! Connections to Redis servers. This layer knows nothing about locks.

pub(crate) mod connection;
pub(crate) mod dialer;
pub(crate) mod link;
