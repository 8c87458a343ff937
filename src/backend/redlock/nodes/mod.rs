//! The nodes of one lock client, and requests to one or all of them.

pub(crate) mod cluster;
pub(crate) mod extensions;
pub(crate) mod labels;
pub(crate) mod listing;
pub(crate) mod node;
pub(crate) mod notifications;
pub(crate) mod numbers;
pub(crate) mod permits;
pub(crate) mod replicated;
#[cfg(feature = "metrics")]
pub(crate) mod skew;
pub(crate) mod steps;
pub(crate) mod upgrade;
