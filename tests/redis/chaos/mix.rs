//! All faults, at random, for a while: round after round of 3 x 1000, each ending at exactly 3000.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::strategy::Strategy;
use fastrand::Rng;

use crate::run::{NODES, Persistence, Plan, Run, ms};
use crate::support::{Condition, RedisServer, Stopwatch, live, require_own_clock};
use crate::{links, nodes, workers};

#[derive(Clone, Copy)]
struct NamedFault {
    name: &'static str,
    inject: fn(&Run, &mut Rng),
}

macro_rules! named_faults {
    ($($module:ident::$inject:ident),+ $(,)?) => {
        &[$(NamedFault { name: concat!(stringify!($module), "::", stringify!($inject)), inject: $module::$inject }),+]
    };
}

/// The faults of nodes and links, which are injected one at a time.
const NODE_AND_LINK_FAULTS: &[NamedFault] = named_faults![
    nodes::killed,
    nodes::all_killed,
    nodes::emptied,
    nodes::flushed,
    nodes::old_snapshot,
    nodes::joiners_killed,
    nodes::paused,
    nodes::frozen,
    nodes::majority_frozen,
    nodes::clock_jumps_mildly,
    nodes::clock_drifts,
    nodes::clients_killed,
    nodes::scripts_flushed,
    links::minority_cut,
    links::majority_cut,
    links::one_worker_cut,
    links::one_way,
    links::replies_dropped,
    links::counter_replies_dropped,
    links::black_hole,
    links::half_open,
    links::delayed,
    links::reset,
];

/// The faults of workers, which are injected concurrently with the others.
const WORKER_FAULTS: &[NamedFault] =
    named_faults![workers::paused_before_write, workers::frozen, workers::frozen_anywhere, workers::killed,];

/// All faults except those of clocks, which can break mutual exclusion.
pub(crate) fn within_the_assumptions_of_exclusion() -> Vec<fn(&Run, &mut Rng)> {
    let faults =
        WORKER_FAULTS.iter().chain(NODE_AND_LINK_FAULTS).filter(|fault| !fault.name.contains("clock"));
    faults.map(|fault| fault.inject).collect()
}

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text}: a whole number is expected")))
}

fn seconds() -> u64 {
    env_number("REDFENCE_CHAOS_SECONDS").unwrap_or(15)
}

#[live(
    name = "fenced::a_random_mix",
    needs = require_own_clock,
    within = Duration::from_secs(seconds() + 600)
)]
fn a_random_mix() {
    let seed = env_number("REDFENCE_CHAOS_SEED").unwrap_or(7);
    let seconds = seconds();
    eprintln!("a random mix for {seconds} s: REDFENCE_CHAOS_SEED={seed} REDFENCE_CHAOS_SECONDS={seconds}");
    let mut rng = Rng::with_seed(seed);
    // Each pass injects all faults in a new random order, so a long mix omits none.
    let mut pending = Vec::new();
    let (stopwatch, mut rounds, mut injected) = (Stopwatch::start(), 0, BTreeMap::new());
    let has_time_left = || stopwatch.elapsed() < Duration::from_secs(seconds);
    while rounds == 0 || has_time_left() {
        let result = round(&mut rng, &mut pending, has_time_left);
        for (event, times) in result.row.injected.clone() {
            *injected.entry(event).or_insert(0) += times;
        }
        result.assert_exact();
        assert!(result.row.injected.len() >= 3, "hardly anything happened: {:?}", result.row);
        rounds += 1;
    }
    eprintln!("a random mix: {rounds} rounds of 3 x 1000 in {:.1?}, {injected:?}", stopwatch.elapsed());
}

/// Logs the fault if a seed was given to replay a mix.
fn log_fault(run: &Run, fault: NamedFault, nodes: &str) {
    if env_number("REDFENCE_CHAOS_SEED").is_some() {
        eprintln!("{:>8.3} s  {nodes:5}  {}", run.stopwatch.elapsed().as_secs_f64(), fault.name);
    }
}

/// One letter for each node: voting (`v`), non-voting (`e`), frozen (`s`) or down (`-`). Call it between
/// faults.
fn node_states(run: &Run) -> String {
    let state = |node: &RedisServer| match node.condition() {
        Condition::Running if node.votes() => 'v',
        Condition::Running => 'e',
        Condition::Stopped => 's',
        Condition::Down => '-',
    };
    run.nodes.iter().map(state).collect()
}

/// Injects faults until the work is done, or until the time is over and every kind has been injected.
fn round(
    rng: &mut Rng,
    pending: &mut Vec<NamedFault>,
    has_time_left: impl Fn() -> bool,
) -> crate::run::RunResult {
    let mut plan = Plan::new("a_random_mix", Strategy::Fenced);
    (plan.links, plan.store_link, plan.clocks) = (NODES, true, true);
    plan.persistence = Persistence::ALL[rng.usize(..4)];
    let run = Run::start(plan);
    let (is_over, mut worker_rng) = (AtomicBool::new(false), rng.fork());
    std::thread::scope(|scope| {
        let worker_faults = scope.spawn(|| {
            while !is_over.load(Ordering::Acquire) && !run.all_finished() {
                std::thread::sleep(ms(worker_rng.u64(50..400)));
                let fault = WORKER_FAULTS[worker_rng.usize(..WORKER_FAULTS.len())];
                let _exclusive = run.worker_fault.lock().expect("no panic");
                log_fault(&run, fault, "");
                (fault.inject)(&run, &mut worker_rng);
            }
        });
        let mut injections = 0;
        while !run.all_finished() && (injections < NODE_AND_LINK_FAULTS.len() || has_time_left()) {
            injections += 1;
            if pending.is_empty() {
                pending.extend_from_slice(NODE_AND_LINK_FAULTS);
                rng.shuffle(pending);
            }
            let fault = pending.pop().expect("just filled");
            log_fault(&run, fault, &node_states(&run));
            (fault.inject)(&run, rng);
            std::thread::sleep(ms(rng.u64(0..100)));
        }
        is_over.store(true, Ordering::Release);
        worker_faults.join().expect("the worker faults succeed");
    });
    run.finish()
}
