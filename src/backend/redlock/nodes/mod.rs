//! The nodes of one lock client, and requests to one or all of them.

mod audit;
mod cluster;
mod context;
mod counters;
mod health;
mod identities;
mod inspection;
mod labels;
pub(crate) mod listing;
mod loss;
mod moves;
mod node;
mod node_pipeline;
mod notifications;
mod permits;
#[cfg(feature = "metrics")]
mod skew;
mod steps;
mod upgrade;

pub(crate) use cluster::{Cluster, JoinOptions};
pub(crate) use context::ClientContext;
pub(crate) use identities::Identities;
pub(crate) use node::Node;
pub(crate) use node_pipeline::NodePipeline;
