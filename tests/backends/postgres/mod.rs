//! Cases specific to locks in PostgreSQL. `tests/backends/common` has those that all queue back ends share.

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
