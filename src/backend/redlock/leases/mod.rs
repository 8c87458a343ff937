//! Acquiring, extending and releasing leases.
//!
//! One [`driver`] task runs a [`table`] of sessions. An entry is a [`holder`] or a [`call`], and each sends
//! its requests through an [`exchange`].

mod attempt;
mod by_owner;
mod call;
mod client;
mod driver;
mod drivers;
mod exchange;
mod holder;
mod table;
mod try_once;
mod watch;

pub(crate) use by_owner::Standing;
pub(crate) use call::Patience;
pub(crate) use client::Redlock;
pub(crate) use drivers::Drivers;
