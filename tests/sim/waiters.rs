//! The wait list in virtual time (`R17`), and the semaphore on top of it (`R18`): under each fault every
//! live waiter is served, and is overtaken a bounded number of times.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redfence::lock::clock::Clock;

use crate::judge;
use crate::scripted::shape;
use crate::stage::Stage;
use crate::world::capture::Muffled;
use crate::world::worker::{Job, Worker};
use crate::world::{Host, Lists, Shape, World};

const WORKERS: u8 = 6;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    Asked,
    Acquired,
    Releases,
}

type History = Arc<Mutex<Vec<(Host, Event)>>>;

#[derive(Clone, Copy)]
struct Load {
    hold: Duration,
    permits: Option<u32>,
    /// Workers 0 and 1 cancel their waits after a random time up to this.
    patience: Option<Duration>,
}

const BUSY: Load = Load { hold: ms(20), permits: None, patience: None };

async fn take_turns(mut worker: Worker, load: Load, history: History) {
    let (host, locks) = (worker.host, worker.locks.clone());
    let note = |event| history.lock().expect("no panic").push((host, event));
    loop {
        note(Event::Asked);
        let request = load.permits.map_or_else(|| locks.lock("r"), |permits| locks.semaphore("r", permits));
        let patience = load.patience.filter(|_| host < Host::Worker(2));
        let guard = tokio::select! {
            biased;
            guard = request.auto_extend(true).acquire() => guard.expect("it waits without a limit"),
            () = worker.think(patience.unwrap_or_default()), if patience.is_some() => continue,
        };
        note(Event::Acquired);
        worker.clock.sleep(load.hold).await;
        note(Event::Releases);
        guard.release().await;
    }
}

/// Runs `fault` among busy workers. `victims` are the workers, from 0, of which nothing is expected. Returns
/// the most turns that any one worker took during a single wait of another.
fn run(seed: u64, load: Load, victims: u8, fault: impl FnOnce(&mut World)) -> usize {
    let history = History::default();
    let shared = Arc::clone(&history);
    let job: Job = Arc::new(move |worker| Box::pin(take_turns(worker, load, Arc::clone(&shared))));
    let nodes = if seed.is_multiple_of(2) { 3 } else { 5 };
    let (tick, latency) = (ms(2), ms(8));
    let shape =
        Shape { seed, nodes, tick, latency, lists: Lists::Turned, ..shape(WORKERS.into(), 1_000, 200) };
    let mut world = World::new(shape, &job);
    let serve_all = |world: &mut World, first: u8, times: usize| {
        let from = history.lock().expect("no panic").len();
        let served = |_: &mut World| {
            let history = history.lock().expect("no panic");
            let turns =
                |worker| history[from..].iter().filter(|seen| **seen == (worker, Event::Acquired)).count();
            (first..WORKERS).all(|worker| turns(Host::Worker(worker)) >= times)
        };
        let limit = ms(15_000) + load.hold * 20;
        assert!(world.run_until(limit, served), "seed {seed}: a waiter starves");
    };
    // New nodes and connections take a few rounds.
    serve_all(&mut world, victims, if load.hold > ms(1_000) { 0 } else { 2 });
    let from = history.lock().expect("no panic").len();
    world.run_until(ms(seed * 14), |_| false);
    fault(&mut world);
    serve_all(&mut world, victims, if load.hold > ms(1_000) { 2 } else { 4 });
    let findings = judge::judge(&world.log.take(), &world);
    assert!(
        findings.violations.is_empty() && findings.problems.is_empty(),
        "seed {seed}: {:?} {:?}",
        findings.violations,
        findings.problems
    );
    let history = history.lock().expect("no panic");
    if victims == 0 {
        let change = |(_, event): &(Host, Event)| {
            i32::from(*event == Event::Acquired) - i32::from(*event == Event::Releases)
        };
        let holders =
            history.iter().map(change).scan(0, |sum, change| Some(*sum + change).inspect(|new| *sum = *new));
        assert_eq!(holders.max(), Some(load.permits.unwrap_or(1).cast_signed()), "seed {seed}");
    }
    (victims..WORKERS).map(|worker| most_overtakes(&history[from..], Host::Worker(worker))).max().unwrap_or(0)
}

fn most_overtakes(history: &[(Host, Event)], waiter: Host) -> usize {
    let waits = history.split(|seen| *seen == (waiter, Event::Asked)).skip(1);
    let most = |wait: &[(Host, Event)]| {
        let mut turns = BTreeMap::<Host, usize>::new();
        let before = wait.iter().take_while(|seen| **seen != (waiter, Event::Acquired));
        before
            .filter(|(_, event)| *event == Event::Acquired)
            .for_each(|(other, _)| *turns.entry(*other).or_default() += 1);
        turns.into_values().max().unwrap_or(0)
    };
    waits.map(most).max().unwrap_or(0)
}

/// No worker takes more than `bound` turns while another waits once.
#[track_caller]
fn check(bound: usize, load: Load, victims: u8, fault: fn(&mut World)) {
    let seeds = 0..crate::number("REDFENCE_SIM_SEEDS").unwrap_or(4);
    let most: Vec<_> = seeds.map(|seed| run(seed, load, victims, fault)).collect();
    assert!(most.iter().all(|most| (1..=bound).contains(most)), "by seed: {most:?}");
}

#[test]
fn without_faults_nobody_is_overtaken() {
    check(1, BUSY, 0, |_| {});
}

#[test]
fn clock_skew_changes_no_order() {
    check(1, BUSY, 0, |world| {
        for (worker, hours) in [(0, 1), (1, 24), (4, 1_000)] {
            world.clock(Host::Worker(worker)).jump(hours * 3_600_000_000);
        }
    });
}

#[test]
fn a_distant_worker_waits_at_most_two_rounds() {
    check(2, BUSY, 0, |world| world.node_hosts().for_each(|node| world.slow(Host::Worker(0), node, ms(40))));
}

#[test]
fn killed_waiters_are_passed_over() {
    check(2, BUSY, 3, |world| (0..3).for_each(|worker| world.crash(Host::Worker(worker))));
}

#[test]
fn paused_waiters_in_a_row_are_passed_over() {
    check(2, BUSY, 3, |world| (0..3).for_each(|worker| world.pauses(Host::Worker(worker)).pause(2_500_000)));
}

/// Only a poll ends an unused turn, and the notice that asks for one goes to another paused waiter.
#[test]
fn ten_paused_waiters_delay_a_free_lock_by_about_ten_turns() {
    const PAUSED: u8 = 10;
    let turn = ms(500);
    for permits in [None, Some(1)] {
        let (done, served) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let (released, acquired) = (Arc::clone(&done), Arc::clone(&served));
        // A semaphore's first waiter holds the queue instead of being listed. It stays awake.
        let first_paused = 1 + u8::from(permits.is_some());
        let last = first_paused + PAUSED;
        let job: Job = Arc::new(move |worker| {
            let (released, acquired) = (Arc::clone(&released), Arc::clone(&acquired));
            Box::pin(async move {
                let (Host::Worker(index), locks) = (worker.host, &worker.locks) else { return };
                worker.clock.sleep(ms(if index == 0 { 0 } else { 400 + 60 * u64::from(index) })).await;
                let request =
                    permits.map_or_else(|| locks.lock("r"), |permits| locks.semaphore("r", permits));
                let guard = request.acquire().await.expect("its turn");
                acquired.store(index == last, Ordering::Relaxed);
                while !released.load(Ordering::Relaxed) {
                    worker.clock.sleep(ms(10)).await;
                }
                guard.release().await;
            })
        });
        let mut world = World::new(Shape { tick: ms(2), ..shape(usize::from(last) + 1, 30_000, 500) }, &job);
        world.run_until(ms(1_500), |_| false);
        (first_paused..last).for_each(|worker| world.pauses(Host::Worker(worker)).pause(60_000_000));
        done.store(true, Ordering::Relaxed);
        let is_served = |_: &mut World| served.load(Ordering::Relaxed);
        assert!(!world.run_until(turn * 9, is_served), "{permits:?}: each paused waiter has a turn");
        assert!(world.run_until(turn * 4, is_served), "{permits:?}: not served after thirteen turns");
    }
}

#[test]
fn cancelled_waiters_delay_nobody() {
    check(1, Load { patience: Some(ms(200)), ..BUSY }, 2, |_| {});
}

#[test]
fn lost_notices_cost_time_and_little_order() {
    check(3, BUSY, 0, |world| {
        (0..world.shape.nodes as u8).for_each(|node| world.muffle(node, Some(Muffled::Lost)));
        world.run_until(ms(2_000), |_| false);
        (0..world.shape.nodes as u8).for_each(|node| world.muffle(node, None));
    });
}

#[test]
fn a_node_that_restarts_empty_changes_little_order() {
    check(2, BUSY, 0, |world| {
        world.wipe(0);
        world.run_until(ms(100), |_| false);
        world.restart(Host::Node(0));
        assert!(world.run_until(ms(5_000), |world| world.is_united()));
    });
}

#[test]
fn waiters_outlast_a_restart_of_all_nodes() {
    check(3, BUSY, 1, |world| {
        world.node_hosts().for_each(|node| world.crash(node));
        world.run_until(ms(300), |_| false);
        world.node_hosts().for_each(|node| world.restart(node));
    });
}

#[test]
fn an_outage_behind_a_long_hold_changes_no_order() {
    let (order, done) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
    let (served, released) = (Arc::clone(&order), Arc::clone(&done));
    let job: Job = Arc::new(move |worker| {
        let (served, released) = (Arc::clone(&served), Arc::clone(&released));
        Box::pin(async move {
            let Host::Worker(index) = worker.host else { return };
            worker.clock.sleep(ms(300) * index.into()).await;
            let guard = worker.locks.lock("r").auto_extend(true).acquire().await.expect("its turn");
            served.lock().expect("no panic").push(index);
            while !released.load(Ordering::Relaxed) {
                worker.clock.sleep(ms(10)).await;
            }
            guard.release().await;
        })
    });
    for empty in [false, true] {
        order.lock().expect("no panic").clear();
        done.store(false, Ordering::Relaxed);
        let mut world = World::new(shape(WORKERS.into(), 3_000, 200), &job);
        world.run_until(ms(2_500), |_| false);
        (0..3).for_each(|node| if empty { world.wipe(node) } else { world.crash(Host::Node(node)) });
        world.run_until(ms(1_000), |_| false);
        world.node_hosts().for_each(|node| world.restart(node));
        world.run_until(ms(1_000), |_| false);
        done.store(true, Ordering::Relaxed);
        world.run_until(ms(15_000), |_| order.lock().expect("no panic").len() == usize::from(WORKERS));
        assert_eq!(*order.lock().expect("no panic"), Vec::from_iter(0..WORKERS), "empty: {empty}");
    }
}

#[test]
fn distant_nodes_do_not_limit_a_large_semaphore_to_one_admission_at_a_time() {
    let done = Arc::new(AtomicBool::new(false));
    let finished = Arc::clone(&done);
    let job: Job = Arc::new(move |worker| {
        let finished = Arc::clone(&finished);
        Box::pin(async move {
            let call = |_| worker.locks.semaphore("r", 50).run(|_| worker.clock.sleep(ms(1_000)));
            let calls = futures_util::future::join_all((0..150).map(call)).await;
            finished.store(calls.iter().all(Result::is_ok), Ordering::Relaxed);
        })
    });
    let mut world = World::new(shape(1, 10_000, 500), &job);
    world.node_hosts().for_each(|node| world.slow(Host::Worker(0), node, ms(10)));
    // Three rounds of a second. One admission at a time would take ten seconds.
    assert!(world.run_until(ms(5_000), |_| done.load(Ordering::Relaxed)));
}

#[test]
fn a_wait_longer_than_the_life_of_the_list_keeps_its_place() {
    assert_eq!(run(0, Load { hold: ms(4_000), ..BUSY }, 0, |_| {}), 1);
}

#[test]
fn a_semaphore_is_shared_in_order_and_never_exceeded() {
    check(2, Load { hold: ms(150), permits: Some(2), patience: None }, 0, |world| {
        for worker in 0..3 {
            world.cut(Host::Worker(worker), Host::Node(worker));
        }
    });
}

#[test]
fn a_semaphore_outlasts_killed_holders_and_waiters() {
    let load = Load { hold: ms(150), permits: Some(2), patience: None };
    check(2, load, 3, |world| (0..3).for_each(|worker| world.crash(Host::Worker(worker))));
}

/// The node would otherwise reserve the lock for each former waiter in turn.
#[test]
fn a_node_that_was_away_does_not_keep_the_entries_of_former_waiters() {
    let mut stage = Stage::new(3, 2);
    let [holder, waiter] = [(); 2].map(|()| stage.client(|builder| builder));
    let listed = |stage: &mut Stage| {
        let seen = stage.call(&holder, async |caller| caller.locks.inspect("r").await.expect("a name"));
        Vec::from_iter(seen.into_iter().map(|node| node.answer.expect("an answer").waiters.len()))
    };
    let _guard = stage.call(&holder, async |caller| caller.locks.acquire("r").await.expect("free"));
    let waiting = waiter.start(async |caller| caller.locks.acquire_timeout("r", ms(1_000)).await);
    stage.pass(ms(500));
    assert_eq!(listed(&mut stage), [1; 3]);
    stage.world.refuse(waiter.host, 2, true);
    assert!(stage.finish(&waiting).is_err());
    stage.pass(ms(1_000));
    stage.world.refuse(waiter.host, 2, false);
    // A node drops the entries of a client that does not listen, and this wait makes it listen again.
    let _other = stage.call(&holder, async |caller| caller.locks.acquire("other").await.expect("free"));
    let _waiting = waiter.start(async |caller| caller.locks.acquire("other").await);
    stage.pass(ms(2_500));
    assert_eq!(listed(&mut stage), [0; 3]);
}
