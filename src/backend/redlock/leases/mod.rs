//! Acquiring, extending and releasing leases.
//!
//! One [`driver`] task runs a [`table`] of sessions. An entry is a [`lease_session`] or a [`owner_session`], and each sends
//! its requests through an [`exchange`].

mod attempt;
mod by_owner;
mod client;
mod driver;
mod drivers;
mod exchange;
mod lease_session;
mod owner_session;
mod table;
mod try_once;
mod watch;

pub(crate) use by_owner::Standing;
pub(crate) use client::Redlock;
pub(crate) use drivers::Drivers;
pub(crate) use owner_session::Patience;
