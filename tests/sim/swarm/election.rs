//! The sweep's faults, with workers that are candidates and observers of one election (`R25`).
//!
//! The checker verifies exclusion and token order on the leases behind the terms.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use redfence::FencingToken;
use redfence::lock::clock::Clock;
use redfence::primitives::{Election, Term};

use super::config::{RunConfig, Strategy};
use super::faults::FaultInjector;
use super::{RECOVERY_LIMIT, Run};
use crate::world::worker::{Job, Worker};
use crate::world::{Host, World};
use crate::{checker, env_number, sweep};

/// Eviction faults target this lock.
const LOCK_NAME: &str = "counter-0";

#[derive(Clone, Default)]
struct SharedObservations(Arc<Mutex<Observations>>);

#[derive(Default)]
struct Observations {
    terms: BTreeMap<FencingToken, (Host, Term)>,
    /// What each observer reported last.
    reported: BTreeMap<Host, Option<FencingToken>>,
    /// Set when the faults end. From then on, leaders do not resign.
    healed: bool,
    problems: Vec<String>,
}

impl SharedObservations {
    fn state(&self) -> MutexGuard<'_, Observations> {
        self.0.lock().expect("no panic")
    }

    fn check(&self, holds: bool, host: Host, problem: &str) {
        self.state().problems.extend((!holds).then(|| format!("{host}: {problem}")));
    }

    /// Whether there is exactly one leader, and every observer has reported it.
    fn is_settled(&self, observers: usize) -> bool {
        let state = self.state();
        let leaders = state.terms.iter().filter(|(_, (_, term))| term.is_leading());
        let [leader] = Vec::from_iter(leaders.map(|(token, _)| *token))[..] else { return false };
        state.reported.values().filter(|token| **token == Some(leader)).count() == observers
    }
}

async fn campaign(mut worker: Worker, election: &Election, ttl: Duration, observations: &SharedObservations) {
    let (host, mut previous) = (worker.host, None::<Term>);
    loop {
        let work = |term: Term| {
            let is_valid = term.lease().valid_until().as_micros() > worker.clock.clock.now();
            observations.check(is_valid, host, "a term starts with an expired lease");
            let old = previous.replace(term.clone());
            observations.check(
                old.is_none_or(|old| old.tasks().is_empty()),
                host,
                "the last term's task still runs",
            );
            observations.state().terms.insert(term.token(), (host, term.clone()));
            let [length, lingering] = [2.0, 0.5].map(|max_factor| ttl.mul_f64(max_factor * worker.rng.f64()));
            let (clock, task_term) = (Arc::clone(&worker.clock), term.clone());
            term.tasks().spawn_local(async move {
                task_term.ended().await;
                clock.sleep(lingering).await;
            });
            let working = worker.clock.sleep(length);
            async move {
                working.await;
                if observations.state().healed {
                    std::future::pending::<()>().await;
                }
            }
        };
        if let Err(error) = election.lead(&host.to_string(), work).await {
            return observations.check(false, host, &format!("the campaign ends: {error}"));
        }
    }
}

async fn observe(host: Host, election: &Election, observations: &SharedObservations) {
    let (mut watch, mut newest) = (election.watch(), None);
    loop {
        let leader = match watch.changed().await {
            Ok(leader) => leader,
            Err(error) => return observations.check(false, host, &format!("the watch ends: {error}")),
        };
        observations.state().reported.insert(host, leader.as_ref().map(|leader| leader.token));
        let Some(leader) = leader else { continue };
        observations.check(
            newest.replace(leader.token) <= Some(leader.token),
            host,
            "an older term is reported",
        );
        let actual = observations.state().terms.get(&leader.token).map(|(host, _)| host.to_string());
        observations.check(
            actual.is_none_or(|actual| actual == leader.value),
            host,
            "a wrong value is reported",
        );
    }
}

fn run(seed: u64) -> Run {
    let mut config = RunConfig::new(seed, Strategy::Fenced);
    (config.lock_count, config.world.workers) = (1, 3 + seed as usize % 3);
    let (observations, ttl) = (SharedObservations::default(), config.world.lock.ttl);
    let shared = observations.clone();
    let job: Job = Arc::new(move |worker| {
        let (observations, host) = (shared.clone(), worker.host);
        let election = worker.locks.election(LOCK_NAME).poll_interval(ttl / 2);
        Box::pin(async move {
            let campaigning = campaign(worker, &election, ttl, &observations);
            futures_util::future::join(campaigning, observe(host, &election, &observations)).await;
        })
    });
    let mut world = World::new(config.world, &job);
    let mut injector = FaultInjector::new(&config, &world);
    world.run_until(config.fault_phase, |world| {
        injector.tick(world);
        false
    });
    injector.heal(&mut world);
    observations.state().healed = true;
    let healed = world.time.now();
    if !world.run_until(RECOVERY_LIMIT + config.max_fault_duration * 8, |_| {
        observations.is_settled(config.world.workers)
    }) {
        observations
            .state()
            .problems
            .push("after the heal there is no single leader that all report".to_owned());
    }
    let (simulated, hash, entries) = (world.time.now(), world.log.hash(), world.log.take());
    let mut findings = checker::check(&entries, &world);
    findings.problems.append(&mut observations.state().problems);
    let total = observations.state().terms.len() as u64;
    let [simulated, recovery] = [simulated, simulated - healed].map(Duration::from_micros);
    Run { config, findings, injected: injector.injected, hash, simulated, recovery, total, entries }
}

/// Runs one seed for every 50 of the main sweep, or only `REDFENCE_SIM_SEED`.
#[test]
fn a_sweep_finds_nothing_wrong_with_elections() {
    let from = env_number("REDFENCE_SIM_FROM").unwrap_or(0);
    let count = env_number("REDFENCE_SIM_SEEDS").unwrap_or(crate::DEFAULT_SEEDS).div_ceil(50);
    let seeds = env_number("REDFENCE_SIM_SEED").map_or(from..from + count, |seed| seed..seed + 1);
    let (mut terms, mut faults) = (0, 0);
    for seed in seeds.clone() {
        let run = run(seed);
        let errors = sweep::errors(&run);
        assert!(errors.is_empty(), "REDFENCE_SIM_SEED={seed}: {errors:#?}\n{}", run.config);
        (terms, faults) = (terms + run.total, faults + run.injected.values().sum::<u64>());
    }
    eprintln!("elections of seeds {seeds:?}: {terms} terms, {faults} faults");
}
