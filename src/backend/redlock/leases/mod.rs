//! Acquiring, extending and releasing leases.
//!
//! One [`driver`] task runs a [`table`] of sessions. Each is a [`lease_session`], which acquires and holds a
//! lock, or an [`owner_session`], which makes one call by owner value. Both send their requests through an
//! [`exchange`].

mod attempt;
mod by_owner;
mod client;
mod driver;
mod drivers;
mod exchange;
mod holder_label;
mod lease_session;
mod open_releases;
mod owner_session;
mod presence;
mod restart_monitor;
mod table;
mod try_once;

pub(crate) use by_owner::LeaseStatus;
pub(crate) use client::Redlock;
pub(crate) use drivers::Drivers;
pub(crate) use owner_session::AwaitedReplies;
