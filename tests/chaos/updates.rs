//! 3 x 1000 increments by queued updates (`R28`), with each strategy and with a mix of them.

use std::time::Duration;

use fastrand::Rng;
use redfence::memory::Strategy::{Adaptive, Locked, Optimistic};

use crate::primitives::{Strike, rounds};
use crate::run::{NODES, Plan, Run};
use crate::strategy::Strategy;
use crate::support::{Live, soak};
use crate::workload::Workload;
use crate::{links, nodes, workers};

const ANY_STRATEGY: &[Strike] =
    &[links::counter_replies_dropped, links::majority_cut, workers::frozen, workers::killed];

/// These wait until a worker has used the nodes.
const LOCKING: &[Strike] = &[
    nodes::emptied,
    nodes::all_killed,
    nodes::back_in_time,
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
        ("mixed_updates", None, soak(&LOCKING[..1], LOCKING)),
        ("locked_updates", Some(Locked), LOCKING),
        ("adaptive_updates", Some(Adaptive), &[]),
        ("optimistic_updates", Some(Optimistic), &[]),
    ];
    let test = |(name, strategy, more): (&'static str, _, &[Strike])| {
        let (workload, strikes) = (Workload::Updates(strategy), [ANY_STRATEGY, more].concat());
        let plan =
            Plan { workload, links: soak(3, NODES), store_link: true, ..Plan::new(name, Strategy::Fenced) };
        let test = move || {
            let mut dice = Rng::with_seed(7);
            let strike = |run: &Run, index: usize| {
                run.expect_progress(20);
                strikes[index](run, &mut dice);
            };
            rounds(|| Run::start(plan), strikes.len(), strike);
        };
        Live::sync(&format!("updates::{name}"), test).within(Duration::from_secs(900))
    };
    table.into_iter().take(soak(1, table.len())).map(test).collect()
}
