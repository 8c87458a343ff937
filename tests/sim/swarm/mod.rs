//! Swarm testing: each seed enables a random subset of the faults. Workers increment counters while these
//! faults occur. Then all faults end, and every worker must finish.

mod background;
pub(crate) mod config;
mod election;
mod faults;
mod primitives;
mod shared_leases;
mod transfers;
mod updates;
mod writers;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use redfence_testing::marks::Mark;

use crate::checker::{self, Findings};
use crate::world::caller::Caller;
use crate::world::log::LogEntry;
use crate::world::worker::{Job, Worker};
use crate::world::{Host, NodeLists, World};
use background::{Background, TaskContext};
use config::{ExtensionMode, RunConfig, Strategy};
use faults::FaultInjector;
use shared_leases::LeaseRegistry;

/// The timeout of one acquisition, after which the worker retries.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(2);

/// The base time limit for finishing after the faults. Callers add a multiple of the longest fault, because a
/// clock that was set back keeps keys alive.
const RECOVERY_LIMIT: Duration = Duration::from_secs(30);

/// The result of a run.
pub(crate) struct Run {
    pub(crate) config: RunConfig,
    pub(crate) findings: Findings,
    /// The number of injected faults, by kind.
    pub(crate) injected: BTreeMap<Mark, u64>,
    /// The hash of the event log.
    pub(crate) hash: u64,
    pub(crate) simulated: Duration,
    /// The time from the end of the faults to the last update.
    pub(crate) recovery: Duration,
    pub(crate) total: u64,
    pub(crate) entries: Vec<LogEntry>,
}

impl Run {
    pub(crate) fn lost_updates(&self) -> i64 {
        self.config.expected_total().cast_signed() - self.total.cast_signed()
    }
}

/// How many updates each worker has completed. The counts survive crashes.
type CompletedUpdates = Arc<Mutex<BTreeMap<Host, u64>>>;

fn counter_job(
    config: &RunConfig,
    progress: &CompletedUpdates,
    background: &Background,
    registry: &LeaseRegistry,
) -> Job {
    let registry = registry.clone();
    let (config, progress, background) = (Arc::new(config.clone()), Arc::clone(progress), background.clone());
    Arc::new(move |mut worker| {
        let sharing_task = config.lease_sharing.map(|lease_sharing| {
            let caller = Caller::new(&worker, worker.locks.clone());
            registry.clone().run_task(caller, lease_sharing, config.world.lock.ttl, worker.rng.fork())
        });
        let (config, progress, background) = (Arc::clone(&config), Arc::clone(&progress), background.clone());
        let registry = registry.clone();
        Box::pin(async move {
            let lease_sharing = async {
                if let Some(sharing_task) = sharing_task {
                    sharing_task.await
                }
            };
            futures_util::future::join(
                run_worker(worker, &config, &progress, &background, &registry),
                lease_sharing,
            )
            .await;
        })
    })
}

async fn run_worker(
    mut worker: Worker,
    config: &RunConfig,
    progress: &CompletedUpdates,
    background: &Background,
    registry: &LeaseRegistry,
) {
    if let Some(locks) = worker.outdated_client.take() {
        tokio::spawn(background.clone().run_outdated_client(TaskContext::new(&worker, locks)));
    }
    let waiters = (config.extra_waiters > 0 && config.strategy != Strategy::None).then(|| {
        let context = TaskContext::new(&worker, worker.locks.clone());
        tokio::spawn(background.clone().run_waiters(context, config.extra_waiters))
    });
    let bulk = (config.bulk_locks > 0).then(|| {
        let (context, registry) = (TaskContext::new(&worker, worker.locks.clone()), registry.clone());
        tokio::task::spawn_local(background::run_bulk_locks(
            context,
            config.bulk_locks,
            config.world.lock.ttl,
            move || registry.is_closed(),
        ))
    });
    let done = || progress.lock().unwrap_or_else(PoisonError::into_inner);
    let completed = done().get(&worker.host).copied().unwrap_or_default();
    for update_index in completed..config.updates_per_worker {
        while !update(&mut worker, config, update_index).await {
            worker.sleep_up_to(Duration::from_millis(20)).await;
        }
        worker.log_done(update_index);
        done().insert(worker.host, update_index + 1);
    }
    // Only traffic triggers a rejoin, and a node can lose its vote until the faults end.
    while config.strategy == Strategy::Fenced && !(registry.is_closed() && worker.votes.all_in_one_epoch()) {
        if !worker.votes.all_in_one_epoch()
            && let Ok(guard) = worker.locks.acquire_timeout("counter-0", ACQUIRE_TIMEOUT).await
        {
            guard.release().await;
        }
        worker.sleep_up_to(Duration::from_millis(200)).await;
    }
    // The host stops when this function returns, and its other tasks would stop with it.
    for task in waiters.into_iter().chain(bulk) {
        task.await.expect("no task panics");
    }
    worker.locks.drain(Duration::from_secs(30)).await;
}

/// Tries one update once. Every retry uses the same operation ID.
async fn update(worker: &mut Worker, config: &RunConfig, update_index: u64) -> bool {
    let Host::Worker(index) = worker.host else { return true };
    let operation_id = u128::from(index) << 64 | u128::from(update_index);
    let lock_name = format!("counter-{}", (update_index + u64::from(index)) % u64::from(config.lock_count));
    if config.strategy == Strategy::None {
        return worker.increment(&lock_name, None, config.think_time, operation_id).await;
    }
    let auto_extend = config.extension_mode == ExtensionMode::Automatic;
    let request = worker.locks.lock(&lock_name).ttl(config.ttl(index)).timeout(ACQUIRE_TIMEOUT);
    let guard = match request.auto_extend(auto_extend).max_hold(config.max_hold).acquire().await {
        Ok(guard) => guard,
        Err(error) => {
            worker.log.note(worker.host, format!("not acquired: {error}"));
            return false;
        }
    };
    worker.clock.switch.wait_until_resumed().await;
    if config.extension_mode == ExtensionMode::Manual {
        let _ = guard.extend(config.extension_ttl).await;
        worker.clock.switch.wait_until_resumed().await;
    }
    let done = worker.increment(&lock_name, Some(&guard), config.think_time, operation_id).await;
    guard.release().await;
    worker.clock.switch.wait_until_resumed().await;
    done
}

pub(crate) fn run(config: &RunConfig) -> Run {
    run_with_world(config).0
}

/// Like [`run`], but also returns the final state of the world.
pub(crate) fn run_with_world(config: &RunConfig) -> (Run, World) {
    let progress = CompletedUpdates::default();
    let (background, registry) = (Background::default(), LeaseRegistry::default());
    let mut world = World::new(config.world, &counter_job(config, &progress, &background, &registry));
    let mut injector = FaultInjector::new(config, &world);
    let waiters = if config.strategy == Strategy::None {
        0
    } else {
        config.extra_waiters * config.world.workers as u32
    };
    let all_done = |progress: &CompletedUpdates| {
        let done = progress.lock().unwrap_or_else(PoisonError::into_inner);
        done.values().sum::<u64>() == config.expected_total() && background.served() >= waiters
    };
    world.run_until(config.fault_phase, |world| {
        injector.tick(world);
        all_done(&progress)
    });
    injector.heal(&mut world);
    registry.close();
    let healed = world.time.now();
    let mut problems = Vec::new();
    let limit = RECOVERY_LIMIT
        + config.max_fault_duration * 8
        + config.ttl(1) * 4 * config.expected_total() as u32
        + config.world.latency * 10 * waiters;
    if !world.run_until(limit, |_| all_done(&progress)) {
        let done = progress.lock().unwrap_or_else(PoisonError::into_inner);
        let served = background.served();
        problems.push(format!(
            "no progress: {limit:?} after the heal these updates are done: {done:?}, and {served} of {waiters} waiters"
        ));
    }
    let recovery = Duration::from_micros(world.time.now() - healed);
    if config.strategy == Strategy::Fenced && !world.run_until(limit, |world| world.all_vote_in_one_epoch()) {
        problems.push(format!("{limit:?} after the last update not all nodes vote in one epoch"));
    }
    // Let the remaining keys expire.
    world.run_until(config.ttl(1) + Duration::from_millis(50), |_| false);
    let (total, hash) = (world.store.total(), world.log.hash());
    if total != config.expected_total() && config.strategy == Strategy::Fenced {
        problems.push(format!("the counters show {total}, not {}", config.expected_total()));
    }
    let entries = world.log.take();
    let mut findings = checker::check(&entries, &world);
    let (marks, background_problems) = background.report();
    findings.problems.extend(problems.into_iter().chain(background_problems));
    findings.marks.extend(injector.injected.keys().copied().chain(marks));
    if config.world.node_lists != NodeLists::Same {
        findings.marks.insert(Mark::ListsTurned);
    }
    let simulated = Duration::from_micros(world.time.now());
    let run = Run {
        config: config.clone(),
        findings,
        injected: injector.injected,
        hash,
        simulated,
        recovery,
        total,
        entries,
    };
    (run, world)
}
