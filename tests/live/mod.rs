//! The lock on real Redis nodes: killed, frozen, cut off, emptied.

#![allow(clippy::disallowed_methods, reason = "real servers run on real time, with moments drawn at random")]

use redfence_testing as support;

mod acquire;
mod batches;
mod causes;
mod checker;
mod child;
mod clock;
mod config;
mod connections;
mod credentials;
mod crowds;
mod driver;
mod endurance;
mod exclusion;
mod extend;
mod faults;
mod forgotten;
mod index;
mod joins;
mod links;
mod lists;
mod looking;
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
mod told;
mod ttl;
mod user;
mod version;
mod waiting;
mod watchdog;

pub(crate) use child::play;

pub(crate) fn tests() -> Vec<support::Live> {
    let subjects = [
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
        crowds::tests(),
        endurance::tests(),
        links::tests(),
        nodes_restart::tests(),
        joins::tests(),
        forgotten::tests(),
        lists::tests(),
        looking::tests(),
        tokens::tests(),
        told::tests(),
        risks::tests(),
        causes::tests(),
        config::tests(),
        user::tests(),
        connections::tests(),
        credentials::tests(),
        recorded::tests(),
    ];
    subjects.into_iter().flatten().collect()
}
