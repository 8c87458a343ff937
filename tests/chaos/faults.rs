//! One kind of fault at a time, under fenced Redlock: the counter is exact at the end.

use crate::strategy::Strategy;
use fastrand::Rng;

use crate::run::{OPERATIONS, Persistence, Plan, Run, ms};
use crate::support::{Live, require_own_clock, soak, wait_until};
use crate::{links, nodes, workers};

/// What strikes, and how.
#[derive(Clone, Copy)]
pub(crate) struct Fault {
    pub(crate) name: &'static str,
    pub(crate) strike: fn(&Run, &mut Rng),
    /// How often, spread over the work.
    pub(crate) strikes: u64,
    /// What must have been counted, and how often at least.
    pub(crate) evidence: &'static [(&'static str, u64)],
    pub(crate) needs: Needs,
    pub(crate) persistence: Persistence,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    Nothing,
    /// Links to three nodes: enough for a majority.
    Links,
    CounterLink,
    /// And with it, exclusion is not promised: only tokens and updates are.
    Clocks,
    /// Links that keep connections while nodes are restarted.
    Keepers,
    /// All nodes forget that a lock is held, so that exclusion is not promised either.
    TotalLoss,
}

const fn fault(
    name: &'static str,
    strikes: u64,
    needs: Needs,
    strike: fn(&Run, &mut Rng),
    evidence: &'static [(&'static str, u64)],
) -> Fault {
    Fault { name, strike, strikes, evidence, needs, persistence: Persistence::Always }
}

impl Fault {
    /// On nodes that keep less on disk.
    const fn on(mut self, persistence: Persistence) -> Self {
        self.persistence = persistence;
        self
    }
}

use Needs::{Clocks, CounterLink, Keepers, Links, Nothing, TotalLoss};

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
        .on(Persistence::Nothing),
    fault(
        "all_nodes_without_persistence_killed",
        2,
        TotalLoss,
        nodes::all_killed,
        &[("kills of all nodes", 2)],
    )
    .on(Persistence::Nothing),
    fault("nodes_back_from_old_snapshots", 4, Nothing, nodes::back_in_time, &[("old snapshots", 4)])
        .on(Persistence::Snapshots),
    fault("all_nodes_back_from_old_snapshots", 2, Nothing, nodes::all_back_in_time, &[("old snapshots", 10)])
        .on(Persistence::Snapshots),
    fault("last_writes_lost", 4, Nothing, nodes::last_writes_lost, &[("log tails cut", 4)])
        .on(Persistence::EverySecond),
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
        Keepers,
        nodes::restarted_behind_kept_connections,
        &[("restarts behind kept connections", 4)],
    )
    .on(Persistence::Snapshots),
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

/// Partitions, pauses and restarts always run, with 3 x 1000 increments. The other faults are long tests.
const FULL_LENGTH: [&str; 5] = [
    "a_minority_cut_off",
    "a_majority_cut_off",
    "one_worker_cut_off",
    "workers_frozen",
    "nodes_killed_and_restarted_with_data",
];

/// Increments per worker under the other faults, which strike as often as in a full run.
const SHORT_OPERATIONS: u64 = 300;

pub(crate) fn tests() -> Vec<Live> {
    assert!(FULL_LENGTH.iter().all(|name| FAULTS.iter().any(|fault| fault.name == *name)));
    let mut tests: Vec<_> = FAULTS.iter().map(|fault| test(fault, Strategy::Fenced)).collect();
    if std::env::var_os("REDFENCE_CHAOS_CLASSIC").is_some_and(|value| value == "1") {
        tests.extend(FAULTS.iter().map(|fault| test(fault, Strategy::Classic)));
    }
    tests
}

fn test(fault: &'static Fault, strategy: Strategy) -> Live {
    let name = format!("{}::{}", strategy.name(), fault.name);
    let live = Live::sync(&name, move || under(fault, strategy));
    let live = if FULL_LENGTH.contains(&fault.name) { live } else { live.long() };
    if fault.needs == Clocks { live.needing(require_own_clock) } else { live }
}

impl Fault {
    pub(crate) fn plan(&self, strategy: Strategy) -> Plan {
        let mut plan = Plan::new(self.name, strategy);
        plan.links = if matches!(self.needs, Links | Keepers) { 3 } else { 0 };
        (plan.store_link, plan.clocks) = (self.needs == CounterLink, self.needs == Clocks);
        (plan.keepers, plan.persistence) = (self.needs == Keepers, self.persistence);
        if !FULL_LENGTH.contains(&self.name) {
            plan.operations = soak(SHORT_OPERATIONS, OPERATIONS);
        }
        plan
    }

    /// Strikes as often as it is to, spread over the work.
    pub(crate) fn strike_all(&self, run: &Run, dice: &mut Rng) {
        // Every strike must find all workers at work, however late it comes.
        let workers = || 0..run.plan.workers;
        workers().for_each(|worker| run.worker(worker).reserve_work(true));
        wait_until(ms(60_000), || workers().all(|worker| run.told(worker, |told| told.done > 0)));
        for number in 0..self.strikes {
            run.wait_for_share(number + 1, self.strikes + 2);
            (self.strike)(run, dice);
        }
        workers().for_each(|worker| run.worker(worker).reserve_work(false));
    }
}

fn under(fault: &Fault, strategy: Strategy) {
    let mut dice = Rng::with_seed(7);
    let run = Run::start(fault.plan(strategy));
    fault.strike_all(&run, &mut dice);
    let end = run.finish();
    for &(what, least) in fault.evidence {
        end.assert_injected(what, least);
    }
    if fault.name == "workers_frozen" {
        assert!(end.row.lock_losses >= fault.strikes, "{:?}", end.row);
    }
    if fault.name == "workers_killed_and_replaced" {
        end.assert_injected("worker kills", 1);
        end.assert_injected("worker kills with the lock", 1);
        // Whoever took over went on where the dead one had stopped.
        let taken_over = end.told.iter().flat_map(|told| told.taken_over.iter().skip(1));
        assert!(
            taken_over.clone().count() as u64 >= fault.strikes && taken_over.clone().all(|&first| first > 1)
        );
    }
    if strategy == Strategy::Fenced {
        end.assert_exact();
        if !matches!(fault.needs, Clocks | TotalLoss) {
            end.assert_without("mutual-exclusion");
        }
    }
}
