//! Waiting for a lock on Redis nodes. These rules affect the order of waiters, but never mutual exclusion or tokens.
//!
//! [`acquisition`] decides when a waiter attempts and gives up, and [`waitlist`] orders the waiters of all
//! processes. [`split`] serves a caller that does not wait.

pub mod acquisition;
pub mod retry;
pub mod split;
pub mod waitlist;
