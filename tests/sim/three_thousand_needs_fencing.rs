//! Three workers each increment one counter 1000 times, under partitions that turmoil simulates. The count is
//! 3000 only if the store checks fencing tokens. `tests/redis/partitions` shows the same on real Redis servers.
//!
//! The workers run the shipped client. The store is the specification `Guarded`, and is given no versions.
//! This program shares its hosts and its checker with the other simulations, which `main.rs` runs.

#[allow(dead_code, reason = "the other simulations use the rest")]
mod checker;
#[allow(dead_code, reason = "the other simulations use the rest")]
mod world;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redfence::lock::Mode;
use redfence_proto::Drift;
use redfence_proto::mutant::Mutants;
use redfence_proto::redlock::invariants::Violation;
use redfence_testing::print_uncaptured;

use crate::checker::Findings;
use crate::world::counter_store::{StoreReply, StoreRequest, TokenCheck};
use crate::world::log::{LogEntry, LogEvent};
use crate::world::worker::{Job, LockSettings, MAX_REJOIN_WAIT, Worker};
use crate::world::{Host, NodeLists, World, WorldConfig};

const NODES: usize = 5;
const WORKERS: usize = 3;
const INCREMENTS_PER_WORKER: u64 = 1000;
const COUNTER: &str = "counter";

const SEED: u64 = 7;
const TTL: Duration = Duration::from_millis(500);
/// The TTL, less the default allowance of 16% for clock drift.
const MAX_VALIDITY: Duration = Duration::from_millis(420);
const NODE_TIMEOUT: Duration = Duration::from_millis(120);
const MIN_LATENCY: Duration = Duration::from_millis(2);
const MAX_LATENCY: Duration = Duration::from_millis(4);
/// The longest time between a worker's read and its write.
const THINK_TIME: Duration = Duration::from_millis(2);

/// Both partitions happen once after each of these numbers of increments.
const PARTITIONS_AFTER: [u64; 5] = [400, 800, 1200, 1600, 2000];
const INCREMENTS_DURING_SPLIT: u64 = 50;

/// The limit of each wait, in simulated time.
const DEADLINE: Duration = Duration::from_secs(120);

#[test]
fn with_the_token_check_the_count_is_3000() {
    let run = count_under_partitions(TokenCheck::On);

    assert_eq!(run.count, 3000);
    assert!(run.rejected_writes > 0, "no write was late");
    assert_eq!(run.findings.errors(), Vec::<String>::new());
    print_uncaptured(&format!(
        "turmoil: {} of 3000 under partitions, with {} late writes rejected",
        run.count, run.rejected_writes
    ));
}

#[test]
fn without_the_token_check_updates_are_lost() {
    let mut run = count_under_partitions(TokenCheck::Off);

    assert!(run.count < 3000, "the partitions lost no update");
    // The lock itself has not failed: there was one holder at a time.
    run.findings.violations.retain(|violation| !matches!(violation, Violation::LostUpdate { .. }));
    assert_eq!(run.findings.errors(), Vec::<String>::new());
    print_uncaptured(&format!("turmoil: {} of 3000 without the token check", run.count));
}

struct Run {
    /// The counter's final value.
    count: u64,
    rejected_writes: usize,
    findings: Findings,
}

fn count_under_partitions(token_check: TokenCheck) -> Run {
    let progress = Arc::new(Progress::default());
    let mut world = start_workers(&progress);
    world.store.set_token_check(token_check);
    let workers: Vec<Host> = world.workers().collect();
    let nodes: Vec<Host> = world.node_hosts().collect();
    let (minority, majority) = nodes.split_at(NODES / 2);

    for (round, increments) in PARTITIONS_AFTER.into_iter().enumerate() {
        run_until(&mut world, |_| progress.total() >= increments);

        // Split the network: one worker is with two nodes, and the other workers are with three.
        let alone = round % WORKERS;
        for (index, &worker) in workers.iter().enumerate() {
            let other_side = if index == alone { majority } else { minority };
            other_side.iter().for_each(|&node| world.partition(worker, node));
        }
        let total_before = progress.total();
        let alone_before = progress.of(alone);
        run_until(&mut world, |_| progress.total() >= total_before + INCREMENTS_DURING_SPLIT);
        // It may have held the lock when the split began.
        assert!(progress.of(alone) <= alone_before + 1, "a minority of the nodes granted the lock");
        heal(&mut world);

        // Isolate a holder whose write is on its way to the store, until its successor has written.
        run_until(&mut world, |world| world.sender_of_write_in_flight().is_some());
        let holder = world.sender_of_write_in_flight().expect("a write in flight");
        world.hold(holder, Host::Store);
        nodes.iter().for_each(|&node| world.partition(holder, node));
        let count_before = world.store.total();
        run_until(&mut world, |world| world.store.total() > count_before);
        // The holder's write now arrives, late.
        heal(&mut world);
    }

    run_until(&mut world, |_| progress.total() == WORKERS as u64 * INCREMENTS_PER_WORKER);
    // The checker requires that no key is left behind.
    world.run_until(TTL * 2, |_| false);
    let log = world.log.take();
    Run {
        count: world.store.total(),
        rejected_writes: rejected_writes(&log),
        findings: checker::check(&log, &world),
    }
}

/// A worker's program. It repeats an increment until the store has acknowledged it.
async fn increment_many_times(mut worker: Worker, progress: Arc<Progress>) {
    let Host::Worker(index) = worker.host else { unreachable!("only workers run jobs") };
    let index = usize::from(index);
    while progress.of(index) < INCREMENTS_PER_WORKER {
        let operation_id = (index as u128) << 64 | u128::from(progress.of(index));
        let guard = worker.locks.lock(COUNTER).auto_extend(false).timeout(DEADLINE).await.expect("the lock");
        let remaining = guard.remaining();
        assert!(
            remaining <= MAX_VALIDITY,
            "the guard is valid for {remaining:?}, beyond its drift allowance"
        );
        if worker.increment(COUNTER, Some(&guard), THINK_TIME, operation_id).await {
            progress.add_one(index);
        }
        guard.release().await;
    }
    worker.locks.drain(DEADLINE).await;
}

fn start_workers(progress: &Arc<Progress>) -> World {
    let lock = LockSettings {
        mode: Mode::Fenced,
        ttl: TTL,
        node_timeout: NODE_TIMEOUT,
        drift: Drift::default(),
        max_rejoin_wait: MAX_REJOIN_WAIT,
        auto_join: true,
        mutants: Mutants::NONE,
    };
    let config = WorldConfig {
        seed: SEED,
        nodes: NODES,
        workers: WORKERS,
        lock,
        tick: MIN_LATENCY,
        latency: MAX_LATENCY,
        latency_curve: 5.0,
        node_lists: NodeLists::Same,
        executes_lua: true,
    };
    let progress = Arc::clone(progress);
    let job: Job = Arc::new(move |worker| Box::pin(increment_many_times(worker, Arc::clone(&progress))));
    World::new(config, &job)
}

#[track_caller]
fn run_until(world: &mut World, done: impl FnMut(&mut World) -> bool) {
    assert!(world.run_until(DEADLINE, done), "timed out\n{}", world.tail());
}

/// Repairs every link of the workers, and delivers the messages that were held.
fn heal(world: &mut World) {
    for worker in world.workers() {
        for server in world.node_hosts().chain([Host::Store]) {
            world.repair(worker, server);
        }
    }
}

/// How many writes the store has rejected. A resent write counts once.
fn rejected_writes(log: &[LogEntry]) -> usize {
    let mut tokens = BTreeSet::new();
    for entry in log {
        if let LogEvent::StoreAccess(access) = &entry.event
            && matches!(access.request, StoreRequest::Write { .. })
            && access.reply == StoreReply::Fenced
        {
            tokens.insert(access.token);
        }
    }
    tokens.len()
}

/// How many of each worker's increments the store has acknowledged.
#[derive(Default)]
struct Progress([AtomicU64; WORKERS]);

impl Progress {
    fn add_one(&self, worker: usize) {
        self.0[worker].fetch_add(1, Ordering::Relaxed);
    }

    fn of(&self, worker: usize) -> u64 {
        self.0[worker].load(Ordering::Relaxed)
    }

    fn total(&self) -> u64 {
        (0..WORKERS).map(|worker| self.of(worker)).sum()
    }
}
