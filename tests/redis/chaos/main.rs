//! The experiment on real servers, under real faults: three worker processes, five nodes, one
//! counter, 3 x 1000 increments.
//!
//! Rules R8, R9, R10 of `proto/safety.md`: under every fault of nodes, links, clocks and workers, fenced
//! Redlock ends at exactly 3000. Where classic Redlock must lose updates, the tests provoke and report that.
//! A test fails if its fault did not occur.
//!
//! `REDFENCE_CHAOS_SECONDS` is how long the random mix runs (default 15), `REDFENCE_CHAOS_SEED`
//! seeds it (default 7), `REDFENCE_CHAOS_JSON` names a file for the table, `REDFENCE_CHAOS_CLASSIC=1` runs
//! every fault for classic Redlock as well.

use redfence_testing as support;

mod contrast;
mod data_loss;
mod election;
mod faults;
mod limits;
mod links;
mod mix;
mod namespaces;
mod nodes;
mod primitives;
mod process;
mod readers;
mod rolling;
mod run;
mod store;
mod strategy;
mod table;
mod updater;
mod updates;
mod worker;
mod workers;
mod workload;

fn main() {
    worker::run_if_worker();
    namespaces::run_if_child();
    let conclusion = support::conclude_live();
    table::print();
    conclusion.exit();
}
