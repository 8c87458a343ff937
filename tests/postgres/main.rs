//! What is particular to locks in PostgreSQL. `tests/backends` has the cases that all queues share.

use redfence_testing as support;

mod access;
mod database;
mod failover;
mod fence;
mod races;
mod waiting;

fn main() {
    let subjects = [failover::tests(), access::tests(), fence::tests(), races::tests(), waiting::tests()];
    support::run_live_at_once(subjects.into_iter().flatten().collect(), 3);
}
