//! The experiment on real servers, under real faults: three worker processes, five nodes, one
//! counter, 3 x 1000 increments.
//!
//! Rules R8, R9, R10 of `docs/safety.md`: whatever happens to nodes, links, clocks and workers,
//! fenced Redlock ends at exactly
//! 3000. Where classic Redlock must lose, it is made to, and the figures are told. A fault that did
//!   not happen fails its test.
//!
//! `REDFENCE_CHAOS_SECONDS` is how long the random mix goes on (default 15), `REDFENCE_CHAOS_SEED`
//! feeds it (default 7), `REDFENCE_CHAOS_JSON` names a file for the table, `REDFENCE_CHAOS_CLASSIC=1` runs
//! every fault for classic Redlock as well. `REDFENCE_CHAOS_FIRST_WORKER` names another build of this program,
//! which then runs the first worker.

use redfence_testing as support;

mod bridge;
mod cables;
mod contrast;
mod election;
mod faults;
mod limits;
mod links;
mod mix;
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
    worker::play();
    cables::play();
    // The mix takes longest: begun last it would go on alone.
    let tests = [
        mix::tests(),
        rolling::tests(),
        primitives::tests(),
        updates::tests(),
        faults::tests(),
        cables::tests(),
        contrast::tests(),
        election::tests(),
        limits::tests(),
        bridge::tests(),
    ];
    let conclusion = support::conclude_live(tests.into_iter().flatten().collect());
    table::print();
    conclusion.exit();
}
