//! What is particular to locks in PostgreSQL. `tests/backends` has the cases that all queues share.

use redfence_testing as support;

mod access;
mod connections;
mod database;
mod failover;
mod fence;
mod races;
mod schemas;
mod waiting;
mod warnings;

pub(crate) fn tests() -> Vec<support::Live> {
    let subjects = [
        failover::tests(),
        access::tests(),
        fence::tests(),
        races::tests(),
        waiting::tests(),
        connections::tests(),
        schemas::tests(),
        warnings::tests(),
    ];
    subjects.into_iter().flatten().collect()
}
