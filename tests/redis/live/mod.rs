//! The lock on real Redis nodes, which the tests kill, freeze, partition and wipe.

#![allow(clippy::disallowed_methods, reason = "real servers run on real time, with moments drawn at random")]

use redfence_testing as support;

mod acl;
mod acquire;
mod batches;
mod checker;
mod child;
mod clock;
mod config;
mod connections;
mod credentials;
mod data_loss;
mod driver;
mod endurance;
mod error_reports;
mod exclusion;
mod extend;
mod faults;
mod idle;
mod index;
mod inspection;
mod joins;
mod loss_causes;
mod many_waiters;
mod network;
mod node_lists;
mod nodes;
mod nodes_restart;
mod order;
mod orphans;
mod recorded;
mod recovery;
mod rejoin;
mod release;
mod replacement;
mod restoration;
mod risks;
mod semaphore;
pub(crate) mod setup;
mod slow_nodes;
mod tokens;
mod ttl;
mod waiting;
mod watchdog;

pub(crate) use child::run_if_child;
