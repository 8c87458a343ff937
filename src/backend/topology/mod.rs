//! Redis deployments whose primary can change: Sentinel groups and clusters. The lock and the store share this.
//!
//! `url` parses their addresses. `group` finds the primary, from what `sentinel` and `cluster` learn of
//! single members. `replicas` decides for one connection whether its writes count (`R19`).

mod cluster;
mod group;
mod replicas;
mod sentinel;
mod url;

pub(crate) use group::{Access, Group};
pub(crate) use replicas::Replicas;
pub(crate) use url::Target;
pub use url::regroup_urls;
