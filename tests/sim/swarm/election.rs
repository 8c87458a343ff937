//! The sweep's faults, with workers that are candidates and observers of one election (`R25`).
//!
//! The judge checks exclusion and token order on the leases behind the terms.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use redfence::FencingToken;
use redfence::lock::clock::Clock;
use redfence::primitives::{Election, Term};

use super::draw::{Drawn, Strategy};
use super::faults::Trouble;
use super::{Run, SETTLE};
use crate::world::worker::{Job, Worker};
use crate::world::{Host, World};
use crate::{judge, number, sweep};

/// The name whose keys the faults evict.
const NAME: &str = "counter-0";

#[derive(Clone, Default)]
struct Board(Arc<Mutex<Notes>>);

#[derive(Default)]
struct Notes {
    terms: BTreeMap<FencingToken, (Host, Term)>,
    /// What each observer reported last.
    reported: BTreeMap<Host, Option<FencingToken>>,
    /// Leaders no longer resign.
    healed: bool,
    problems: Vec<String>,
}

impl Board {
    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.0.lock().expect("no panic")
    }

    fn check(&self, holds: bool, host: Host, problem: &str) {
        self.notes().problems.extend((!holds).then(|| format!("{host}: {problem}")));
    }

    /// Whether there is exactly one leader, and every observer has reported it.
    fn is_settled(&self, observers: usize) -> bool {
        let notes = self.notes();
        let leaders = notes.terms.iter().filter(|(_, (_, term))| term.is_leading());
        let [leader] = Vec::from_iter(leaders.map(|(token, _)| *token))[..] else { return false };
        notes.reported.values().filter(|token| **token == Some(leader)).count() == observers
    }
}

async fn campaign(mut worker: Worker, election: &Election, ttl: Duration, board: &Board) {
    let (host, mut previous) = (worker.host, None::<Term>);
    loop {
        let work = |term: Term| {
            let is_valid = term.lease().valid_until().as_micros() > worker.clock.clock.now();
            board.check(is_valid, host, "a term starts with an expired lease");
            let old = previous.replace(term.clone());
            board.check(
                old.is_none_or(|old| old.tasks().is_empty()),
                host,
                "the last term's task still runs",
            );
            board.notes().terms.insert(term.token(), (host, term.clone()));
            let [length, lingering] = [2.0, 0.5].map(|most| ttl.mul_f64(most * worker.dice.f64()));
            let (clock, own) = (Arc::clone(&worker.clock), term.clone());
            term.tasks().spawn_local(async move {
                own.ended().await;
                clock.sleep(lingering).await;
            });
            let working = worker.clock.sleep(length);
            async move {
                working.await;
                if board.notes().healed {
                    std::future::pending::<()>().await;
                }
            }
        };
        if let Err(error) = election.lead(&host.to_string(), work).await {
            return board.check(false, host, &format!("the campaign ends: {error}"));
        }
    }
}

async fn observe(host: Host, election: &Election, board: &Board) {
    let (mut watch, mut newest) = (election.watch(), None);
    loop {
        let leader = match watch.changed().await {
            Ok(leader) => leader,
            Err(error) => return board.check(false, host, &format!("the watch ends: {error}")),
        };
        board.notes().reported.insert(host, leader.as_ref().map(|leader| leader.token));
        let Some(leader) = leader else { continue };
        board.check(newest.replace(leader.token) <= Some(leader.token), host, "an older term is reported");
        let actual = board.notes().terms.get(&leader.token).map(|(host, _)| host.to_string());
        board.check(actual.is_none_or(|actual| actual == leader.value), host, "a wrong value is reported");
    }
}

fn run(seed: u64) -> Run {
    let mut drawn = Drawn::new(seed, Strategy::Fenced);
    (drawn.resources, drawn.shape.workers) = (1, 3 + seed as usize % 3);
    let (board, ttl) = (Board::default(), drawn.shape.lock.ttl);
    let shared = board.clone();
    let job: Job = Arc::new(move |worker| {
        let (board, host) = (shared.clone(), worker.host);
        let election = worker.locks.election(NAME).poll_interval(ttl / 2);
        Box::pin(async move {
            let campaigning = campaign(worker, &election, ttl, &board);
            futures_util::future::join(campaigning, observe(host, &election, &board)).await;
        })
    });
    let mut world = World::new(drawn.shape, &job);
    let mut trouble = Trouble::new(&drawn, &world);
    world.run_until(drawn.trouble, |world| {
        trouble.tick(world);
        false
    });
    trouble.heal(&mut world);
    board.notes().healed = true;
    let healed = world.time.now();
    if !world.run_until(SETTLE + drawn.longest * 8, |_| board.is_settled(drawn.shape.workers)) {
        board.notes().problems.push("after the heal there is no single leader that all report".to_owned());
    }
    let (simulated, hash, entries) = (world.time.now(), world.log.hash(), world.log.take());
    let mut findings = judge::judge(&entries, &world);
    findings.problems.append(&mut board.notes().problems);
    let total = board.notes().terms.len() as u64;
    let [simulated, recovery] = [simulated, simulated - healed].map(Duration::from_micros);
    Run { drawn, findings, made: trouble.made, hash, simulated, recovery, total, entries }
}

/// Runs one seed for every 50 of the main sweep, or only `REDFENCE_SIM_SEED`.
#[test]
fn a_sweep_finds_nothing_wrong_with_elections() {
    let from = number("REDFENCE_SIM_FROM").unwrap_or(0);
    let count = number("REDFENCE_SIM_SEEDS").unwrap_or(crate::QUICK).div_ceil(50);
    let seeds = number("REDFENCE_SIM_SEED").map_or(from..from + count, |seed| seed..seed + 1);
    let (mut terms, mut faults) = (0, 0);
    for seed in seeds.clone() {
        let run = run(seed);
        let wrong = sweep::unexcused(&run);
        assert!(wrong.is_empty(), "REDFENCE_SIM_SEED={seed}: {wrong:#?}\n{}", run.drawn);
        (terms, faults) = (terms + run.total, faults + run.made.values().sum::<u64>());
    }
    eprintln!("elections of seeds {seeds:?}: {terms} terms, {faults} faults");
}
