//! One kind of fault at a time, under fenced Redlock: the counter is exact at the end.

use crate::strategy::Strategy;
use fastrand::Rng;

use crate::run::{DEADLINE, OPERATIONS, Persistence, Plan, Run};
use crate::support::{Live, live, require_own_clock, soak, wait_until};
use crate::{links, nodes, workers};

/// A kind of fault, and the setup that it needs.
#[derive(Clone, Copy)]
pub(crate) struct Fault {
    pub(crate) name: &'static str,
    pub(crate) inject: fn(&Run, &mut Rng),
    /// The number of injections, which are spread over the run.
    pub(crate) injections: u64,
    /// The events that prove that the fault occurred, each with its minimum count.
    pub(crate) expected_events: &'static [(&'static str, u64)],
    pub(crate) setup: Setup,
    pub(crate) persistence: Persistence,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Setup {
    Nothing,
    /// Proxies in front of three nodes, which are a majority.
    Links,
    CounterLink,
    /// Adjustable node clocks. Token order and updates are then guaranteed, but mutual exclusion is not.
    Clocks,
    /// Proxies that keep the workers' connections open while nodes restart.
    KeptConnections,
    /// All nodes forget that a lock is held, so that exclusion is not promised either.
    TotalLoss,
}

const fn fault(
    name: &'static str,
    injections: u64,
    setup: Setup,
    inject: fn(&Run, &mut Rng),
    expected_events: &'static [(&'static str, u64)],
) -> Fault {
    Fault { name, inject, injections, expected_events, setup, persistence: Persistence::Always }
}

impl Fault {
    const fn with_persistence(mut self, persistence: Persistence) -> Self {
        self.persistence = persistence;
        self
    }
}

use Setup::{Clocks, CounterLink, KeptConnections, Links, Nothing, TotalLoss};

pub(crate) const FAULTS: [Fault; 34] = [
    fault("nothing", 0, Nothing, |_, _| {}, &[]),
    fault("nodes_killed_and_restarted_with_data", 5, Nothing, nodes::killed, &[("node kills", 5)]),
    fault(
        "all_nodes_killed_and_restarted_with_data",
        2,
        Nothing,
        nodes::all_killed,
        &[("kills of all nodes", 2)],
    ),
    fault("nodes_without_persistence_killed", 4, Nothing, nodes::killed, &[("node kills", 4)])
        .with_persistence(Persistence::Nothing),
    fault(
        "all_nodes_without_persistence_killed",
        2,
        TotalLoss,
        nodes::all_killed,
        &[("kills of all nodes", 2)],
    )
    .with_persistence(Persistence::Nothing),
    fault("nodes_back_from_old_snapshots", 4, Nothing, nodes::old_snapshot, &[("old snapshots", 4)])
        .with_persistence(Persistence::Snapshots),
    fault(
        "all_nodes_back_from_old_snapshots",
        2,
        Nothing,
        nodes::all_old_snapshots,
        &[("old snapshots", 10)],
    )
    .with_persistence(Persistence::Snapshots),
    fault("last_writes_lost", 4, Nothing, nodes::last_writes_lost, &[("log tails cut", 4)])
        .with_persistence(Persistence::EverySecond),
    fault("replicas_promoted", 2, Links, nodes::replica_promoted, &[("replicas promoted", 2)]),
    fault(
        "masters_that_were_replicas",
        2,
        Nothing,
        nodes::role_changed,
        &[("masters that were replicas", 2)],
    ),
    fault(
        "nodes_restarted_behind_kept_connections",
        4,
        KeptConnections,
        nodes::restarted_behind_kept_connections,
        &[("restarts behind kept connections", 4)],
    )
    .with_persistence(Persistence::Snapshots),
    fault("nodes_restarted_empty", 3, Nothing, nodes::emptied, &[("nodes emptied", 3)]),
    fault(
        "a_node_emptied_beside_a_silent_one",
        3,
        Links,
        nodes::emptied_beside_a_silent_one,
        &[("nodes emptied", 3)],
    ),
    fault("a_node_flushed", 2, Nothing, nodes::flushed, &[("FLUSHALL", 2)]),
    fault("joiners_killed", 3, Nothing, nodes::joiners_killed, &[("joiners killed", 3)]),
    fault("clients_paused", 5, Nothing, nodes::paused, &[("CLIENT PAUSE", 5)]),
    fault("nodes_frozen", 5, Nothing, nodes::frozen, &[("node freezes", 5)]),
    fault("a_majority_of_nodes_frozen", 3, Nothing, nodes::majority_frozen, &[("freezes of a majority", 3)]),
    fault("connections_killed", 8, Nothing, nodes::clients_killed, &[("connections killed", 8)]),
    fault(
        "scripts_flushed",
        8,
        Nothing,
        nodes::scripts_flushed,
        &[("SCRIPT FLUSH", 40), ("NOSCRIPT answers", 8)],
    ),
    fault("a_nodes_clock_jumps", 12, Clocks, nodes::clock_jumps, &[("clock jumps", 12)]),
    fault("a_nodes_clock_drifts", 4, Clocks, nodes::clock_drifts, &[("ms of clock drift", 480)]),
    fault("a_minority_cut_off", 5, Links, links::minority_cut, &[("partitions of a minority", 5)]),
    fault("a_majority_cut_off", 3, Links, links::majority_cut, &[("partitions of a majority", 3)]),
    fault("one_worker_cut_off", 4, Links, links::one_worker_cut, &[("partitions of one worker", 4)]),
    fault("one_way_cuts", 3, Links, links::one_way, &[("one-way cuts", 15)]),
    fault(
        "answers_of_nodes_lost",
        3,
        Links,
        links::replies_dropped,
        &[("nodes whose answers were lost", 15)],
    ),
    fault(
        "answers_of_the_counter_lost",
        3,
        CounterLink,
        links::counter_replies_dropped,
        &[("answers of the counter lost", 3)],
    ),
    fault("black_holes", 3, Links, links::black_hole, &[("black holes", 3)]),
    fault("half_open_connections", 3, Links, links::half_open, &[("half-open nodes", 3)]),
    fault("delays", 3, Links, links::delayed, &[("requests delayed", 30)]),
    fault("connections_reset", 8, Links, links::reset, &[("nodes whose connections were reset", 8)]),
    fault("workers_frozen", 3, Nothing, workers::frozen, &[("worker freezes", 3)]),
    fault("workers_killed_and_replaced", 6, Nothing, workers::killed, &[]),
];

/// Partitions, pauses and restarts always run with 3 x 1000 increments.
const FULL_LENGTH_FAULTS: [&str; 5] = [
    "a_minority_cut_off",
    "a_majority_cut_off",
    "one_worker_cut_off",
    "workers_frozen",
    "nodes_killed_and_restarted_with_data",
];

/// Increments per worker under the other faults, which are injected as often as in a full run.
const SHORT_OPERATIONS: u64 = 300;

/// The other faults are long tests.
const GATE_FAULTS: [&str; 3] = ["a_minority_cut_off", "a_majority_cut_off", "one_worker_cut_off"];

#[live(table)]
fn each_fault() -> Vec<Live> {
    let exists = |name: &&str| FAULTS.iter().any(|fault| fault.name == *name);
    assert!(FULL_LENGTH_FAULTS.iter().chain(&GATE_FAULTS).all(exists));
    let mut tests = Vec::new();
    for fault in FAULTS.iter() {
        tests.push(fault.test("fenced", &GATE_FAULTS, |fault| run_with_fault(fault, Strategy::Fenced)));
        if std::env::var_os("REDFENCE_CHAOS_CLASSIC").is_some_and(|value| value == "1") {
            tests.push(fault.test("classic", &GATE_FAULTS, |fault| run_with_fault(fault, Strategy::Classic)));
        }
    }
    tests
}

impl Fault {
    /// The test of this fault in `group`. It is long unless `gate` names the fault.
    pub(crate) fn test(self, group: &str, gate: &[&str], body: fn(&Self)) -> Live {
        let test = Live::sync(&format!("{group}::{}", self.name), move || body(&self));
        let test = if gate.contains(&self.name) { test } else { test.long() };
        if self.setup == Clocks { test.needs(require_own_clock) } else { test }
    }

    pub(crate) fn plan(&self, strategy: Strategy) -> Plan {
        let mut plan = Plan::new(self.name, strategy);
        plan.links = if matches!(self.setup, Links | KeptConnections) { 3 } else { 0 };
        (plan.store_link, plan.clocks) = (self.setup == CounterLink, self.setup == Clocks);
        (plan.keeps_connections, plan.persistence) = (self.setup == KeptConnections, self.persistence);
        if !FULL_LENGTH_FAULTS.contains(&self.name) {
            plan.operations = soak(SHORT_OPERATIONS, OPERATIONS);
        }
        plan
    }

    /// Performs all injections, spread over the run.
    pub(crate) fn inject_all(&self, run: &Run, rng: &mut Rng) {
        // Every injection must find all workers running, however late it comes.
        let workers = || 0..run.plan.workers;
        workers().for_each(|worker| run.worker(worker).reserve_work(true));
        wait_until(DEADLINE, || workers().all(|worker| run.reported(worker, |report| report.done > 0)));
        for number in 0..self.injections {
            run.wait_for_share(number + 1, self.injections + 2);
            (self.inject)(run, rng);
        }
        workers().for_each(|worker| run.worker(worker).reserve_work(false));
    }
}

fn run_with_fault(fault: &Fault, strategy: Strategy) {
    let mut rng = Rng::with_seed(7);
    let run = Run::start(fault.plan(strategy));
    fault.inject_all(&run, &mut rng);
    let result = run.finish();
    for &(event, min_count) in fault.expected_events {
        result.assert_injected(event, min_count);
    }
    if fault.name == "workers_frozen" {
        assert!(result.row.lock_losses >= fault.injections, "{:?}", result.row);
    }
    if fault.name == "workers_killed_and_replaced" {
        result.assert_injected("worker kills", 1);
        result.assert_injected("worker kills with the lock", 1);
        // Each replacement continued where the killed worker had stopped.
        let first_operations =
            result.reports.iter().flat_map(|report| report.first_operations.iter().skip(1));
        assert!(
            first_operations.clone().count() as u64 >= fault.injections
                && first_operations.clone().all(|&first| first > 1)
        );
    }
    if strategy == Strategy::Fenced {
        result.assert_exact();
        if !matches!(fault.setup, Clocks | TotalLoss) {
            result.assert_without("mutual-exclusion");
        }
    }
}
