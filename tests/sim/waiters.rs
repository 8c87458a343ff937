//! The wait list in virtual time (`R17`), and the semaphore on top of it (`R18`): under each fault every
//! live waiter is served, and is overtaken a bounded number of times.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redfence::lock::clock::Clock;

use crate::checker;
use crate::harness::{Client, Harness};
use crate::scripted::world_config;
use crate::world::capture::NotificationFault;
use crate::world::worker::{Job, Worker};
use crate::world::{Host, NodeLists, World, WorldConfig};

const WORKERS: u8 = 6;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    Requested,
    Acquired,
    Releasing,
}

type History = Arc<Mutex<Vec<(Host, Event)>>>;

#[derive(Clone, Copy)]
struct Workload {
    hold: Duration,
    permits: Option<u32>,
    /// Workers 0 and 1 cancel their waits after a random time up to this.
    cancel_after: Option<Duration>,
    /// Whether the workers' clocks differ by hours from the start.
    has_skew: bool,
}

const BUSY: Workload = Workload { hold: ms(20), permits: None, cancel_after: None, has_skew: false };

async fn acquire_repeatedly(mut worker: Worker, load: Workload, history: History) {
    let (host, locks) = (worker.host, worker.locks.clone());
    let record = |event| history.lock().expect("no panic").push((host, event));
    loop {
        record(Event::Requested);
        let request = load.permits.map_or_else(|| locks.lock("r"), |permits| locks.semaphore("r", permits));
        let cancel_after = load.cancel_after.filter(|_| host < Host::Worker(2));
        let guard = tokio::select! {
            biased;
            guard = request.auto_extend(true).acquire() => guard.expect("it waits without a limit"),
            () = worker.sleep_up_to(cancel_after.unwrap_or_default()), if cancel_after.is_some() => continue,
        };
        record(Event::Acquired);
        worker.clock.sleep(load.hold).await;
        record(Event::Releasing);
        guard.release().await;
    }
}

/// Injects `fault` while the workers contend. The first `victims` workers need not make progress. Returns the
/// maximum number of acquisitions by one worker during a single wait of another.
fn run(seed: u64, load: Workload, victims: u8, fault: impl FnOnce(&mut World)) -> usize {
    let history = History::default();
    let shared = Arc::clone(&history);
    let job: Job = Arc::new(move |worker| Box::pin(acquire_repeatedly(worker, load, Arc::clone(&shared))));
    let nodes = if seed.is_multiple_of(2) { 3 } else { 5 };
    let (tick, latency) = (ms(2), ms(8));
    let world_config = WorldConfig {
        seed,
        nodes,
        tick,
        latency,
        node_lists: NodeLists::Rotated,
        ..world_config(WORKERS.into(), 1_000, 200)
    };
    let mut world = World::new(world_config, &job);
    if load.has_skew {
        step_clocks(&mut world);
    }
    let serve_all = |world: &mut World, first: u8, times: usize| {
        let from = history.lock().expect("no panic").len();
        let served = |_: &mut World| {
            let history = history.lock().expect("no panic");
            let grants =
                |worker| history[from..].iter().filter(|seen| **seen == (worker, Event::Acquired)).count();
            (first..WORKERS).all(|worker| grants(Host::Worker(worker)) >= times)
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
    let findings = checker::check(&world.log.take(), &world);
    assert!(
        findings.violations.is_empty() && findings.problems.is_empty(),
        "seed {seed}: {:?} {:?}",
        findings.violations,
        findings.problems
    );
    let history = history.lock().expect("no panic");
    if victims == 0 {
        let change = |(_, event): &(Host, Event)| {
            i32::from(*event == Event::Acquired) - i32::from(*event == Event::Releasing)
        };
        let holders =
            history.iter().map(change).scan(0, |sum, change| Some(*sum + change).inspect(|new| *sum = *new));
        assert_eq!(holders.max(), Some(load.permits.unwrap_or(1).cast_signed()), "seed {seed}");
    }
    (victims..WORKERS).map(|worker| max_overtakes(&history[from..], Host::Worker(worker))).max().unwrap_or(0)
}

fn max_overtakes(history: &[(Host, Event)], waiter: Host) -> usize {
    let waits = history.split(|seen| *seen == (waiter, Event::Requested)).skip(1);
    let overtakes = |wait: &[(Host, Event)]| {
        let mut grants = BTreeMap::<Host, usize>::new();
        let before = wait.iter().take_while(|seen| **seen != (waiter, Event::Acquired));
        before
            .filter(|(_, event)| *event == Event::Acquired)
            .for_each(|(other, _)| *grants.entry(*other).or_default() += 1);
        grants.into_values().max().unwrap_or(0)
    };
    waits.map(overtakes).max().unwrap_or(0)
}

/// Asserts that no worker acquires the lock more than `bound` times during a single wait of another.
#[track_caller]
fn assert_fair(bound: usize, load: Workload, victims: u8, fault: fn(&mut World)) {
    let seeds = 0..crate::env_number("REDFENCE_SIM_SEEDS").unwrap_or(4);
    let overtakes: Vec<_> = seeds.map(|seed| run(seed, load, victims, fault)).collect();
    assert!(overtakes.iter().all(|overtakes| (1..=bound).contains(overtakes)), "by seed: {overtakes:?}");
}

#[test]
fn without_faults_nobody_is_overtaken() {
    assert_fair(1, BUSY, 0, |_| {});
}

fn step_clocks(world: &mut World) {
    for (worker, hours) in [(0, 1), (1, 24), (4, 1_000)] {
        world.clock(Host::Worker(worker)).jump(hours * 3_600_000_000);
    }
}

#[test]
fn clock_skew_changes_no_order() {
    assert_fair(1, Workload { has_skew: true, ..BUSY }, 0, |_| {});
}

/// A step during an attempt makes it too slow, although its grants have already removed the waiter's ticket.
#[test]
fn a_clock_step_costs_at_most_one_round() {
    assert_fair(2, BUSY, 0, step_clocks);
}

#[test]
fn a_distant_worker_waits_at_most_two_rounds() {
    assert_fair(2, BUSY, 0, |world| {
        world.node_hosts().for_each(|node| world.set_latency(Host::Worker(0), node, ms(40)))
    });
}

#[test]
fn killed_waiters_are_passed_over() {
    assert_fair(2, BUSY, 3, |world| (0..3).for_each(|worker| world.crash(Host::Worker(worker))));
}

#[test]
fn paused_waiters_in_a_row_are_passed_over() {
    assert_fair(2, BUSY, 3, |world| {
        (0..3).for_each(|worker| world.pause_switch(Host::Worker(worker)).pause(2_500_000))
    });
}

/// Only a poll ends an unused turn, and the notification that would trigger one goes to another paused
/// waiter.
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
        let mut world =
            World::new(WorldConfig { tick: ms(2), ..world_config(usize::from(last) + 1, 30_000, 500) }, &job);
        world.run_until(ms(1_500), |_| false);
        (first_paused..last).for_each(|worker| world.pause_switch(Host::Worker(worker)).pause(60_000_000));
        done.store(true, Ordering::Relaxed);
        let is_served = |_: &mut World| served.load(Ordering::Relaxed);
        assert!(!world.run_until(turn * 9, is_served), "{permits:?}: each paused waiter has a turn");
        assert!(world.run_until(turn * 4, is_served), "{permits:?}: not served after thirteen turns");
    }
}

#[test]
fn cancelled_waiters_delay_nobody() {
    assert_fair(1, Workload { cancel_after: Some(ms(200)), ..BUSY }, 2, |_| {});
}

#[test]
fn lost_notifications_cause_bounded_overtaking() {
    assert_fair(3, BUSY, 0, |world| {
        (0..world.config.nodes as u8)
            .for_each(|node| world.set_notification_fault(node, Some(NotificationFault::Lost)));
        world.run_until(ms(2_000), |_| false);
        (0..world.config.nodes as u8).for_each(|node| world.set_notification_fault(node, None));
    });
}

#[test]
fn an_empty_restart_causes_bounded_overtaking() {
    assert_fair(2, BUSY, 0, |world| {
        world.wipe(0);
        world.run_until(ms(100), |_| false);
        world.restart(Host::Node(0));
        assert!(world.run_until(ms(5_000), |world| world.all_vote_in_one_epoch()));
    });
}

#[test]
fn waiters_outlast_a_restart_of_all_nodes() {
    assert_fair(3, BUSY, 1, |world| {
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
        let mut world = World::new(world_config(WORKERS.into(), 3_000, 200), &job);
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
    let mut world = World::new(world_config(1, 10_000, 500), &job);
    world.node_hosts().for_each(|node| world.set_latency(Host::Worker(0), node, ms(10)));
    // Three rounds of a second. One admission at a time would take ten seconds.
    assert!(world.run_until(ms(5_000), |_| done.load(Ordering::Relaxed)));
}

#[test]
fn a_waiter_keeps_its_position_beyond_the_ttl_of_the_wait_list() {
    assert_eq!(run(0, Workload { hold: ms(4_000), ..BUSY }, 0, |_| {}), 1);
}

#[test]
fn a_semaphore_is_shared_in_order_and_never_exceeded() {
    assert_fair(2, Workload { hold: ms(150), permits: Some(2), ..BUSY }, 0, |world| {
        for worker in 0..3 {
            world.partition(Host::Worker(worker), Host::Node(worker));
        }
    });
}

#[test]
fn a_semaphore_outlasts_killed_holders_and_waiters() {
    let load = Workload { hold: ms(150), permits: Some(2), ..BUSY };
    assert_fair(2, load, 3, |world| (0..3).for_each(|worker| world.crash(Host::Worker(worker))));
}

/// The number of waiters for the lock `r` at each node.
fn listed(harness: &mut Harness, client: &Client) -> Vec<usize> {
    let seen = harness.call(client, async |caller| caller.locks.inspect("r").await.expect("a name"));
    seen.into_iter().map(|node| node.answer.expect("an answer").waiters.len()).collect()
}

/// A waiter gives up while node 2 refuses it. `disturb` runs between the start of the wait and that outage.
/// If the node kept the entry, it would reserve the lock for each former waiter in turn.
#[track_caller]
fn assert_entry_is_removed_after_outage(disturb: impl FnOnce(&mut Harness, Host)) {
    let mut harness = Harness::new(3, 2);
    let holder = harness.client(|builder| builder.ttl(ms(30_000)));
    let waiter = harness.client(|builder| builder.ttl(ms(30_000)));
    let _guards = harness.call(&holder, async |caller| {
        [caller.locks.acquire("r").await.expect("free"), caller.locks.acquire("other").await.expect("free")]
    });
    // A node drops the entries of a client that does not listen, and this wait makes it listen throughout.
    let _other = waiter.start(async |caller| caller.locks.acquire("other").await);
    harness.run_for(ms(500));

    let waiting = waiter.start(async |caller| caller.locks.acquire_timeout("r", ms(2_000)).await);
    disturb(&mut harness, waiter.host);
    assert_eq!(listed(&mut harness, &holder), [1; 3]);
    harness.world.refuse(waiter.host, 2, true);
    assert!(harness.finish(&waiting).is_err());
    harness.run_for(ms(1_000));

    harness.world.repair(waiter.host, Host::Node(1));
    harness.world.repair(waiter.host, Host::Node(2));
    harness.world.refuse(waiter.host, 2, false);
    harness.run_for(ms(2_500));
    assert_eq!(listed(&mut harness, &holder), [0; 3]);
}

#[test]
fn a_node_that_was_away_does_not_keep_the_entries_of_former_waiters() {
    assert_entry_is_removed_after_outage(|harness, _| harness.run_for(ms(500)));
}

#[test]
fn an_entry_is_removed_although_no_reply_confirmed_it() {
    assert_entry_is_removed_after_outage(|harness, waiter| {
        harness.world.partition_one_way(Host::Node(2), waiter);
        harness.run_for(ms(200));
    });
}

/// Without nodes 1 and 2 the waiter makes an attempt, whose release is then repeated for a TTL.
#[test]
fn an_entry_is_removed_while_a_failed_attempt_still_cleans_up() {
    assert_entry_is_removed_after_outage(|harness, waiter| {
        harness.run_for(ms(500));
        harness.world.partition(waiter, Host::Node(1));
    });
}

/// The entry would take the turn at that node, which would then refuse the next winner and keep its entry too.
/// A server keeps each lease as soon as it is granted.
#[test]
fn a_winner_leaves_the_list_of_a_node_whose_refusal_comes_late() {
    // A poll that is in flight also removes the entry, so the release comes at several times.
    for (keeps, hold) in [(false, 500), (true, 500), (true, 550), (true, 600)] {
        let mut harness = Harness::new(3, 2);
        let holder = harness.client(|builder| builder.ttl(ms(30_000)));
        let waiter = harness.client(|builder| builder);
        let held = harness.call(&holder, async |caller| caller.locks.acquire("r").await.expect("free"));
        let waiting = waiter.start(async move |caller| {
            let guard = caller.locks.acquire("r").await.expect("its turn");
            match keeps {
                true => _ = guard.keep(),
                false => _ = guard.release().await,
            }
        });
        harness.run_for(ms(hold));
        assert_eq!(listed(&mut harness, &holder), [1; 3]);

        // Node 2 misses the release, and so refuses the waiter.
        harness.world.refuse(holder.host, 2, true);
        harness.world.set_latency(waiter.host, Host::Node(2), ms(100));
        harness.call(&holder, async |_| held.release().await);
        harness.finish(&waiting);
        harness.run_for(ms(500));
        assert_eq!(listed(&mut harness, &waiter), [0; 3], "keeps: {keeps}, hold: {hold} ms");
    }
}
