//! All faults, at random, for a while: round after round of 3 x 1000, each ending at exactly 3000.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::strategy::Strategy;
use fastrand::Rng;

use crate::run::{NODES, Persistence, Plan, Run, ms};
use crate::support::{Condition, Live, RedisServer, Stopwatch, require_own_clock};
use crate::{links, nodes, workers};

#[derive(Clone, Copy)]
struct Strike {
    name: &'static str,
    strike: fn(&Run, &mut Rng),
}

macro_rules! strikes {
    ($($room:ident::$strike:ident),+ $(,)?) => {
        &[$(Strike { name: concat!(stringify!($room), "::", stringify!($strike)), strike: $room::$strike }),+]
    };
}

/// What strikes nodes and links, one at a time.
const OUTSIDE: &[Strike] = strikes![
    nodes::killed,
    nodes::all_killed,
    nodes::emptied,
    nodes::flushed,
    nodes::back_in_time,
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

/// What strikes workers, at the same time.
const WORKERS: &[Strike] =
    strikes![workers::paused_at_the_brink, workers::frozen, workers::frozen_anywhere, workers::killed,];

/// Every strike but those at clocks.
pub(crate) fn within_the_assumptions_of_exclusion() -> Vec<fn(&Run, &mut Rng)> {
    let strikes = WORKERS.iter().chain(OUTSIDE).filter(|strike| !strike.name.contains("clock"));
    strikes.map(|strike| strike.strike).collect()
}

pub(crate) fn tests() -> Vec<Live> {
    let limit = Duration::from_secs(seconds() + 600);
    vec![Live::sync("fenced::a_random_mix", a_random_mix).needing(require_own_clock).within(limit)]
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text}: a whole number is expected")))
}

fn seconds() -> u64 {
    number("REDFENCE_CHAOS_SECONDS").unwrap_or(15)
}

fn a_random_mix() {
    let seed = number("REDFENCE_CHAOS_SEED").unwrap_or(7);
    let seconds = seconds();
    eprintln!("a random mix for {seconds} s: REDFENCE_CHAOS_SEED={seed} REDFENCE_CHAOS_SECONDS={seconds}");
    let mut dice = Rng::with_seed(seed);
    // All of them in turn, in an order of their own each time: so none is missing in a long mix.
    let mut order = Vec::new();
    let (watch, mut rounds, mut injected) = (Stopwatch::start(), 0, BTreeMap::new());
    let in_time = || watch.elapsed() < Duration::from_secs(seconds);
    while rounds == 0 || in_time() {
        let end = round(&mut dice, &mut order, in_time);
        for (what, times) in end.row.injected.clone() {
            *injected.entry(what).or_insert(0) += times;
        }
        end.assert_exact();
        assert!(end.row.injected.len() >= 3, "hardly anything happened: {:?}", end.row);
        rounds += 1;
    }
    eprintln!("a random mix: {rounds} rounds of 3 x 1000 in {:.1?}, {injected:?}", watch.elapsed());
}

/// Who replays a mix wants to see it.
fn tell(run: &Run, strike: Strike, nodes: &str) {
    if number("REDFENCE_CHAOS_SEED").is_some() {
        eprintln!("{:>8.3} s  {nodes:5}  {}", run.watch.elapsed().as_secs_f64(), strike.name);
    }
}

/// A letter for each node: it votes, is empty, stands still, is down. To be asked between strikes.
fn states(run: &Run) -> String {
    let state = |node: &RedisServer| match node.condition() {
        Condition::Running if node.votes() => 'v',
        Condition::Running => 'e',
        Condition::Stopped => 's',
        Condition::Down => '-',
    };
    run.nodes.iter().map(state).collect()
}

/// Strikes until the work is done, or until the time is over and every kind of fault has had its turn.
fn round(dice: &mut Rng, order: &mut Vec<Strike>, in_time: impl Fn() -> bool) -> crate::run::Finished {
    let mut plan = Plan::new("a_random_mix", Strategy::Fenced);
    (plan.links, plan.store_link, plan.clocks) = (NODES, true, true);
    plan.persistence = Persistence::ALL[dice.usize(..4)];
    let run = Run::start(plan);
    let (over, mut own_dice) = (AtomicBool::new(false), dice.fork());
    std::thread::scope(|scope| {
        let at_workers = scope.spawn(|| {
            while !over.load(Ordering::Acquire) && !run.all_finished() {
                std::thread::sleep(ms(own_dice.u64(50..400)));
                let strike = WORKERS[own_dice.usize(..WORKERS.len())];
                let _alone = run.worker_fault.lock().expect("no panic");
                tell(&run, strike, "");
                (strike.strike)(&run, &mut own_dice);
            }
        });
        let mut strikes = 0;
        while !run.all_finished() && (strikes < OUTSIDE.len() || in_time()) {
            strikes += 1;
            if order.is_empty() {
                order.extend_from_slice(OUTSIDE);
                dice.shuffle(order);
            }
            let strike = order.pop().expect("just filled");
            tell(&run, strike, &states(&run));
            (strike.strike)(&run, dice);
            std::thread::sleep(ms(dice.u64(0..100)));
        }
        over.store(true, Ordering::Release);
        at_workers.join().expect("the strikes at workers succeed");
    });
    run.finish()
}
