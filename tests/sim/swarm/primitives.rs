//! Readers, writers and holders of several locks under the sweep's faults and breaks (`R23`, `R24`).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{OptionFuture, join_all, join3};
use redfence::lock::clock::Clock;
use redfence::{AcquireError, DistributedLock, Lease};
use redfence_proto::Owner;
use redfence_proto::primitives::rwlock::{MAX_READERS, reader_name};
use redfence_proto::redlock::Operation;
use redfence_proto::values::Ending;
use redfence_testing::call::NodeCall;

use super::config::{ExtensionMode, RunConfig, Strategy};
use super::faults::FaultInjector;
use super::{ACQUIRE_TIMEOUT, RECOVERY_LIMIT};
use crate::checker::history::histories;
use crate::checker::{self};
use crate::timeline::MUTUAL_EXCLUSION;
use crate::world::log::{LogEntry, LogEvent};
use crate::world::worker::{Job, Worker};
use crate::world::{Host, World};

/// Eviction faults target this lock.
const LOCK_NAME: &str = "counter-0";

/// Acquisitions that each worker must complete after the faults have ended.
const GRANTS_AFTER_FAULTS: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum GrantKind {
    Read,
    Write,
    Downgraded,
    Several,
}

/// A successful acquisition, and its true time.
struct Grant {
    host: Host,
    kind: GrantKind,
    owners: Vec<Owner>,
    at: u64,
}

#[derive(Default)]
struct WorkloadState {
    grants: Vec<Grant>,
    is_healed: bool,
    is_over: bool,
}

struct Task<'a> {
    worker: &'a Worker,
    config: &'a RunConfig,
    shared: &'a Mutex<WorkloadState>,
    /// The control: readers take a slot without passing the gate.
    skips_gate: bool,
}

/// Above 3 s, a writer waits with a shorter TTL, and raises it when it is admitted.
fn writer_ttl(config: &RunConfig) -> Duration {
    let ttl = config.world.lock.ttl;
    if ttl >= Duration::from_secs(1) { Duration::from_millis(3_500) } else { ttl }
}

impl Task<'_> {
    async fn work(&self, mut rng: fastrand::Rng) {
        while !self.shared.lock().expect("no panic").is_over {
            if let Err(error) = self.acquire_once(&self.worker.locks, &mut rng).await {
                self.worker.log.note(self.worker.host, format!("not acquired: {error}"));
            }
            self.worker.clock.sleep(self.config.world.lock.ttl.mul_f64(rng.f64())).await;
        }
    }

    /// Breaks the gate or a slot again and again, until the faults end.
    async fn break_locks(&self, mut rng: fastrand::Rng) {
        let (locks, ttl) = (&self.worker.locks, self.config.world.lock.ttl);
        while !self.shared.lock().expect("no panic").is_healed {
            let name = if rng.bool() {
                LOCK_NAME.to_owned()
            } else {
                reader_name(LOCK_NAME, rng.u32(..MAX_READERS))
            };
            locks.admin().break_lock(&name, "simulated").await.expect("a valid name");
            self.worker.clock.sleep(ttl.mul_f64(rng.f64())).await;
        }
    }

    async fn acquire_once(
        &self,
        locks: &DistributedLock,
        rng: &mut fastrand::Rng,
    ) -> Result<(), AcquireError> {
        let extends = self.config.extension_mode == ExtensionMode::Automatic;
        let wait = if rng.u8(..8) == 0 { Duration::ZERO } else { ACQUIRE_TIMEOUT };
        match rng.u8(..5) {
            0 | 1 if self.skips_gate => {
                let guard =
                    locks.lock(reader_name(LOCK_NAME, 0)).auto_extend(false).timeout(wait).acquire().await?;
                self.hold(GrantKind::Read, &[guard.lease().clone()], rng).await;
            }
            choice @ (0 | 1) => {
                let read = async |mut rng| {
                    let guard = locks.read(LOCK_NAME).timeout(wait).auto_extend(extends).await?;
                    self.hold(GrantKind::Read, &[guard.lease().clone()], &mut rng).await;
                    Ok(())
                };
                // One reader, or three that share the gate.
                return join_all((0..=2 * choice).map(|_| read(rng.fork()))).await.into_iter().collect();
            }
            2 => {
                let guard = locks
                    .write(LOCK_NAME)
                    .ttl(writer_ttl(self.config))
                    .timeout(wait)
                    .auto_extend(extends)
                    .await?;
                self.hold(GrantKind::Write, &[guard.lease().clone()], rng).await;
                if rng.bool() {
                    let guard = guard.downgrade().await?;
                    self.hold(GrantKind::Downgraded, &[guard.lease().clone()], rng).await;
                }
            }
            _ => {
                let names = [(); 3].map(|()| format!("account-{}", rng.u8(..3)));
                let guard = locks.lock_all(names).timeout(wait).auto_extend(extends).await?;
                self.hold(GrantKind::Several, guard.leases(), rng).await;
                guard.release().await;
            }
        }
        Ok(())
    }

    async fn hold(&self, kind: GrantKind, leases: &[Lease], rng: &mut fastrand::Rng) {
        let Worker { host, log, clock, .. } = self.worker;
        let grant =
            Grant { host: *host, kind, owners: leases.iter().map(Lease::owner).collect(), at: log.now() };
        self.shared.lock().expect("no panic").grants.push(grant);
        clock.sleep(self.config.think_time.mul_f64(rng.f64())).await;
        clock.switch.wait_until_resumed().await;
    }
}

/// Returns the kind of each grant, and the errors.
fn run(config: &RunConfig, skips_gate: bool, breaks: bool) -> (Vec<GrantKind>, Vec<String>) {
    let shared = Arc::new(Mutex::new(WorkloadState::default()));
    let inputs = (config.clone(), Arc::clone(&shared));
    let job: Job = Arc::new(move |mut worker| {
        let (config, shared) = inputs.clone();
        Box::pin(async move {
            let rng = (worker.rng.fork(), worker.rng.fork(), worker.rng.fork());
            let task = Task { worker: &worker, config: &config, shared: &shared, skips_gate };
            let breaking = OptionFuture::from(breaks.then(|| task.break_locks(rng.2)));
            join3(task.work(rng.0), task.work(rng.1), breaking).await;
            // The host stays up for its releases.
            std::future::pending().await
        })
    });
    let mut world = World::new(config.world, &job);
    let mut injector = FaultInjector::new(config, &world);
    world.run_until(config.fault_phase, |world| {
        injector.tick(world);
        false
    });
    injector.heal(&mut world);
    shared.lock().expect("no panic").is_healed = true;
    let before = shared.lock().expect("no panic").grants.len();
    let mut errors = Vec::new();
    let all_served = |world: &mut World| {
        let grants = &shared.lock().expect("no panic").grants[before..];
        world
            .workers()
            .all(|host| grants.iter().filter(|grant| grant.host == host).count() >= GRANTS_AFTER_FAULTS)
    };
    if !world.run_until(RECOVERY_LIMIT + config.max_fault_duration * 8, all_served) {
        errors.push("no progress after the faults".to_owned());
    }
    shared.lock().expect("no panic").is_over = true;
    world.run_until(ACQUIRE_TIMEOUT + writer_ttl(config) * 2, |_| false);

    let (entries, tolerated) = (world.log.take(), config.tolerated_violations());
    let findings = checker::check(&entries, &world);
    let violations = findings.violations.iter().filter(|found| !tolerated.contains_key(found.property()));
    errors.extend(violations.map(ToString::to_string).chain(findings.problems));
    let grants = &shared.lock().expect("no panic").grants;
    if !tolerated.contains_key(MUTUAL_EXCLUSION) {
        let acquisitions = histories(&entries, &world).into_values().flat_map(|history| history.acquisitions);
        let mut until: BTreeMap<_, _> = acquisitions.map(|won| (won.owner, won.until.as_micros())).collect();
        for (owner, at) in entries.iter().filter_map(broken_owner) {
            until.entry(owner).and_modify(|end| *end = at.min(*end));
        }
        errors.extend(overlaps(grants, &until));
    }
    (grants.iter().map(|grant| grant.kind).collect(), errors)
}

/// The owner and the time, if a node has served a break.
fn broken_owner(entry: &LogEntry) -> Option<(Owner, u64)> {
    let LogEvent::Served(served) = &entry.event else { return None };
    let NodeCall::Operation(Operation::End { owner, tombstone }) = served.call else { return None };
    (tombstone.ending == Ending::Broken).then_some((owner, entry.at))
}

/// Writers that were valid beside another reader or writer. `until` is the true end of each lease, or its
/// first break.
fn overlaps(grants: &[Grant], until: &BTreeMap<Owner, u64>) -> Vec<String> {
    let grants: Vec<_> = grants.iter().filter(|grant| grant.kind != GrantKind::Several).collect();
    let mut found = Vec::new();
    for (index, earlier) in grants.iter().enumerate() {
        for later in &grants[index + 1..] {
            let end = until[&earlier.owners[0]].min(until[&later.owners[0]]);
            if later.at < end && [earlier.kind, later.kind].contains(&GrantKind::Write) {
                let (kind, host, at) = (later.kind, later.host, later.at);
                found.push(format!(
                    "{kind:?} of {host} at {at}us is beside {:?} of {}",
                    earlier.kind, earlier.host
                ));
            }
        }
    }
    found
}

/// Runs one seed for every 25 of the main sweep. Odd seeds have breaks. `REDFENCE_SIM_FROM=N
/// REDFENCE_SIM_SEEDS=1` replays one.
#[test]
fn a_sweep_finds_nothing_wrong_with_readers_writers_and_several_locks() {
    let from = crate::env_number("REDFENCE_SIM_FROM").unwrap_or(0);
    let seeds = crate::env_number("REDFENCE_SIM_SEEDS").unwrap_or(crate::DEFAULT_SEEDS).div_ceil(25);
    let mut granted = BTreeMap::new();
    for seed in from..from + seeds {
        let config = RunConfig::new(seed, Strategy::Fenced);
        let (kinds, errors) = run(&config, false, seed % 2 == 1);
        assert!(errors.is_empty(), "seed {seed}\n{config}\n{errors:#?}");
        kinds.into_iter().for_each(|kind| *granted.entry(kind).or_insert(0) += 1);
    }
    eprintln!("{seeds} seeds: {granted:?}");
    assert!(seeds < 3 || granted.len() == 4, "{granted:?}");
}

#[test]
fn readers_that_skip_the_gate_are_found_beside_a_writer() {
    let is_found = |seed| {
        run(&RunConfig::new(seed, Strategy::Fenced), true, false).1.iter().any(|text| text.contains("beside"))
    };
    assert!((0..10).any(is_found));
}
