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
mod tokens;
mod ttl;
mod version;
mod waiting;
mod watchdog;

pub(crate) use child::run_if_child;

pub(crate) fn tests() -> Vec<support::Live> {
    let modules = [
        nodes::tests(),
        faults::tests(),
        exclusion::tests(),
        acquire::tests(),
        batches::tests(),
        driver::tests(),
        ttl::tests(),
        extend::tests(),
        watchdog::tests(),
        recovery::tests(),
        rejoin::tests(),
        replacement::tests(),
        index::tests(),
        release::tests(),
        restoration::tests(),
        orphans::tests(),
        waiting::tests(),
        order::tests(),
        semaphore::tests(),
        many_waiters::tests(),
        endurance::tests(),
        network::tests(),
        nodes_restart::tests(),
        joins::tests(),
        data_loss::tests(),
        node_lists::tests(),
        inspection::tests(),
        tokens::tests(),
        error_reports::tests(),
        risks::tests(),
        loss_causes::tests(),
        config::tests(),
        acl::tests(),
        connections::tests(),
        credentials::tests(),
        recorded::tests(),
    ];
    modules.into_iter().flatten().collect()
}
