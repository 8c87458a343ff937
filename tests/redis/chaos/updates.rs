//! 3 x 1000 increments by queued updates (`R28`), with each strategy and with a mix of them.

use fastrand::Rng;
use redfence::memory::Strategy::{Adaptive, Locked, Optimistic};

use crate::primitives::{InjectFault, run_until_all_injected};
use crate::run::{DEADLINE, NODES, Plan, Run};
use crate::strategy::Strategy;
use crate::support::{live, soak};
use crate::workload::Workload;
use crate::{links, nodes, workers};

const COMMON_FAULTS: &[InjectFault] =
    &[links::counter_replies_dropped, links::majority_cut, workers::frozen, workers::killed];

/// These faults wait until a worker has used the nodes, so they need a strategy that locks.
const LOCKING_FAULTS: &[InjectFault] = &[
    nodes::emptied,
    nodes::all_killed,
    nodes::old_snapshot,
    nodes::majority_frozen,
    nodes::scripts_flushed,
    links::one_worker_cut,
    links::one_way,
    links::replies_dropped,
    links::half_open,
    links::reset,
];

#[live(within = DEADLINE * 15)]
fn mixed_updates() {
    run_updates("mixed_updates", Workload::Updates(None), soak(&LOCKING_FAULTS[..1], LOCKING_FAULTS));
}

#[live(within = DEADLINE * 15)]
#[ignore = "long"]
fn locked_updates() {
    run_updates("locked_updates", Workload::Updates(Some(Locked)), LOCKING_FAULTS);
}

#[live(within = DEADLINE * 15)]
#[ignore = "long"]
fn adaptive_updates() {
    run_updates("adaptive_updates", Workload::Updates(Some(Adaptive)), &[]);
}

#[live(within = DEADLINE * 15)]
#[ignore = "long"]
fn optimistic_updates() {
    run_updates("optimistic_updates", Workload::Updates(Some(Optimistic)), &[]);
}

fn run_updates(name: &'static str, workload: Workload, more_faults: &[InjectFault]) {
    let faults = [COMMON_FAULTS, more_faults].concat();
    let plan =
        Plan { workload, links: soak(3, NODES), store_link: true, ..Plan::new(name, Strategy::Fenced) };
    let mut rng = Rng::with_seed(7);
    let inject = |run: &Run, index: usize| {
        run.expect_progress(20);
        faults[index](run, &mut rng);
    };
    run_until_all_injected(|| Run::start(plan), faults.len(), inject);
}
