//! One file for each table.

pub(crate) mod aging;
pub(crate) mod approximate;
#[cfg(feature = "services")]
pub(crate) mod backends;
mod bulk;
pub(crate) mod counter;
pub(crate) mod disk;
pub(crate) mod growth;
pub(crate) mod held;
pub(crate) mod instructions;
pub(crate) mod latency;
pub(crate) mod pairs;
pub(crate) mod peers;
pub(crate) mod plot;
pub(crate) mod postgres;
pub(crate) mod recipes;
pub(crate) mod releases;
pub(crate) mod rounds;
pub(crate) mod search;
pub(crate) mod updates;
pub(crate) mod used_store;
pub(crate) mod waiters;
