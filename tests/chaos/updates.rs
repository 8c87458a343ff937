//! 3 x 1000 increments by queued updates (`R28`), with each strategy and with a mix of them.

use fastrand::Rng;
use redfence::memory::Strategy::{Adaptive, Locked, Optimistic};

use crate::primitives::{InjectFault, run_until_all_injected};
use crate::run::{DEADLINE, NODES, Plan, Run};
use crate::strategy::Strategy;
use crate::support::{Live, soak};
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

pub(crate) fn tests() -> Vec<Live> {
    let table = [
        ("mixed_updates", None, soak(&LOCKING_FAULTS[..1], LOCKING_FAULTS)),
        ("locked_updates", Some(Locked), LOCKING_FAULTS),
        ("adaptive_updates", Some(Adaptive), &[]),
        ("optimistic_updates", Some(Optimistic), &[]),
    ];
    let test = |(name, strategy, more): (&'static str, _, &[InjectFault])| {
        let (workload, faults) = (Workload::Updates(strategy), [COMMON_FAULTS, more].concat());
        let plan =
            Plan { workload, links: soak(3, NODES), store_link: true, ..Plan::new(name, Strategy::Fenced) };
        let test = move || {
            let mut rng = Rng::with_seed(7);
            let inject = |run: &Run, index: usize| {
                run.expect_progress(20);
                faults[index](run, &mut rng);
            };
            run_until_all_injected(|| Run::start(plan), faults.len(), inject);
        };
        Live::sync(&format!("updates::{name}"), test).within(DEADLINE * 15)
    };
    table.into_iter().take(soak(1, table.len())).map(test).collect()
}
