//! Acquiring, extending and releasing leases.

pub(crate) mod attempt;
pub(crate) mod by_owner;
pub(crate) mod driver;
pub(crate) mod try_once;
