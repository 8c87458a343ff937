//! Progress in virtual time: nodes vote again within two seconds and leases survive restarts (R15), and a split vote has a winner (R16).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use redfence::lock::Mode;
use redfence::lock::clock::Clock;
use redfence::lock::error::AcquireError;
use redfence::{Lease, LockGuard};
use redfence_proto::mutant::Mutants;
use redfence_proto::{Drift, Timestamp};

use crate::stage::{Client, Pending, SECOND, Stage};
use crate::world::worker::{CAP, Job, LockSettings, Worker};
use crate::world::{Host, Lists, Shape, World};

/// A restarted node votes again within this time.
const REJOIN: Duration = Duration::from_secs(2);
/// The longest that a holder may lack a key which it could have.
const REPAIR: Duration = Duration::from_secs(2);
const DAY: Duration = Duration::from_secs(86_400);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn world<F: Future<Output = ()> + 'static>(
    seed: u64,
    nodes: usize,
    work: impl Fn(Worker) -> F + Send + Sync + 'static,
) -> World {
    let (mode, drift, mutants) = (Mode::Fenced, Drift::default(), Mutants::NONE);
    let lock =
        LockSettings { mode, ttl: SECOND, node_timeout: ms(500), drift, cap: CAP, auto_join: true, mutants };
    let (tick, latency) = (ms(4), ms(8));
    let shape =
        Shape { seed, nodes, workers: 3, lock, tick, latency, latency_curve: 5.0, lists: Lists::Turned };
    let job: Job = Arc::new(move |worker| Box::pin(work(worker)));
    World::new(shape, &job)
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Clients {
    /// Each makes one attempt and exits.
    ShortLived,
    /// A server without traffic.
    Idle,
    Busy,
}

/// What the clients have seen.
#[derive(Default)]
struct Seen {
    begun: bool,
    /// The test wants a lock from idle clients too.
    wanted: bool,
    tokens: Vec<u64>,
}

/// Worker 0 takes `held` once and leaves. The others are the clients under test.
async fn client(mut worker: Worker, (kind, ttl, cap): (Clients, Duration, Duration), seen: Arc<Mutex<Seen>>) {
    let seen = || seen.lock().expect("no panic");
    let connect = |worker: &mut Worker| {
        worker.client().ttl(ttl.min(ms(300))).max_rejoin_wait(cap).build().expect("a lock")
    };
    let mut locks = connect(&mut worker);
    if worker.host == Host::Worker(0) {
        locks.lock("held").ttl(ttl).acquire().await.expect("free").keep();
        locks.drain(SECOND).await;
        seen().begun = true;
        return;
    }
    if kind == Clients::Idle {
        let locks = locks.clone();
        tokio::spawn(async move { locks.monitor().await });
    }
    loop {
        worker.think(ms(400)).await;
        let (begun, wanted) = (seen().begun, kind != Clients::Idle);
        if !begun || !(wanted || seen().wanted) {
            continue;
        }
        if kind == Clients::ShortLived {
            locks = connect(&mut worker);
        }
        if let Ok(guard) = locks.try_acquire("free").await {
            seen().tokens.extend(guard.token().map(|token| token.get()));
            guard.release().await;
            assert!(ttl < DAY || locks.try_acquire("held").await.is_err(), "a second holder");
        }
        if kind == Clients::ShortLived {
            locks.drain(SECOND).await;
            locks = connect(&mut worker);
        }
    }
}

/// Each node in turn loses its data, sometimes while others restart and a joiner dies.
fn recovers(seed: u64, nodes: u8, case: (Clients, Duration, Duration)) {
    let (shared, mut dice) = (Arc::new(Mutex::new(Seen::default())), fastrand::Rng::with_seed(seed));
    let seen = || shared.lock().expect("no panic");
    let theirs = Arc::clone(&shared);
    let mut world = world(seed, nodes.into(), move |worker| client(worker, case, Arc::clone(&theirs)));
    assert!(world.run_until(SECOND * 5, |_| seen().begun), "seed {seed}: no first lock");
    let quarantine = case.1.min(case.2);
    for wiped in 0..nodes / 2 + 1 {
        world.wipe(wiped);
        let others = dice.bool();
        world.node_hosts().filter(|_| others && dice.bool()).for_each(|node| world.crash(node));
        world.node_hosts().for_each(|node| world.restart(node));
        world.take_joiner();
        let mut steps_to_live = dice.u8(..8);
        let united = world.run_until(REJOIN, |world| {
            if let Some(joiner) = world.take_joiner() {
                if steps_to_live == 0 {
                    world.crash(joiner);
                    world.restart(joiner);
                }
                steps_to_live = steps_to_live.wrapping_sub(1);
            }
            world.is_united()
        });
        assert!(united, "seed {seed}, {case:?}: node {wiped} has no vote after {REJOIN:?}\n{}", world.tail());
        let before = seen().tokens.len();
        seen().wanted = true;
        assert!(
            world.run_until(quarantine + SECOND * 3, |_| seen().tokens.len() > before + 2),
            "seed {seed}, {case:?}: no lock"
        );
        seen().wanted = false;
    }
    assert!(seen().tokens.is_sorted_by(|earlier, later| earlier < later), "seed {seed}");
}

#[test]
fn nodes_vote_again_within_two_seconds_with_any_clients_and_any_ttl() {
    let kinds = [Clients::ShortLived, Clients::Idle, Clients::Busy];
    let cases =
        [ms(200), ms(1_500), DAY * 3].into_iter().flat_map(|ttl| kinds.map(|kind| (kind, ttl, SECOND * 2)));
    for (seed, case) in (0..crate::number("REDFENCE_SIM_SEEDS").unwrap_or(18)).zip(cases.cycle()) {
        recovers(seed, if seed % 2 == 0 { 3 } else { 5 }, case);
    }
}

/// A client with the default settings that watches the nodes, as a server does.
fn monitor(stage: &mut Stage) -> Client {
    let client = stage.client(|builder| builder);
    stage.warm(&client, SECOND);
    client.start(async |caller| caller.locks.monitor().await);
    client
}

fn acquire(stage: &mut Stage, client: &Client, ttl: Duration, auto_extend: bool) -> LockGuard {
    let guard = stage.call(client, async move |caller| {
        caller.locks.lock("held").ttl(ttl).auto_extend(auto_extend).acquire().await
    });
    stage.pass(ms(50));
    guard.expect("free")
}

fn is_granted(stage: &mut Stage, client: &Client, resource: &'static str) -> bool {
    stage.call(client, async move |caller| caller.locks.try_acquire(resource).await.is_ok())
}

fn has_key(world: &World, node: u8, lease: &Lease) -> bool {
    world.key(node, lease.resource()).is_some_and(|(owner, _)| owner == lease.owner())
}

/// Restarts nodes at the same moment, with their data or without.
fn restart(stage: &mut Stage, nodes: &[u8], with_data: bool) {
    for &node in nodes {
        if with_data { stage.world.crash(Host::Node(node)) } else { stage.world.wipe(node) }
    }
    nodes.iter().for_each(|node| stage.world.restart(Host::Node(*node)));
}

#[track_caller]
fn rejoins(stage: &mut Stage, nodes: &[u8]) {
    let voting = stage.world.run_until(REJOIN, |world| nodes.iter().all(|node| world.votes(*node)));
    assert!(voting, "{nodes:?} have no vote after {REJOIN:?}");
}

#[test]
fn a_minority_votes_again_with_a_lease_of_a_day_and_leaves_other_keys_alone() {
    const DIGEST: &str = "0123456789abcdef0123456789abcdef";
    for (nodes, minority, with_data) in [(3, &[0][..], true), (3, &[0], false), (5, &[0, 3], false)] {
        let mut stage = Stage::new(nodes, 1);
        let client = monitor(&mut stage);
        let guard = acquire(&mut stage, &client, DAY, false);
        let others = [("digest", DIGEST.to_owned()), ("owner", guard.owner().to_string())];
        for (node, (key, value)) in
            (0..nodes as u8).flat_map(|node| others.iter().map(move |key| (node, key)))
        {
            stage.world.command(node, &["SET", key, value, "PX", "86400000"]);
        }
        restart(&mut stage, minority, with_data);
        rejoins(&mut stage, minority);
        for node in 0..nodes as u8 {
            assert!(has_key(&stage.world, node, &guard), "node {node} lacks the lease");
            let kept = with_data || !minority.contains(&node);
            assert!(
                others.iter().all(|(key, _)| stage.world.key(node, key).is_some() == kept),
                "node {node}"
            );
        }
        stage.assert_safe();
    }
}

#[test]
fn a_node_that_is_down_does_not_stop_the_rejoin_of_another() {
    let mut stage = Stage::new(5, 1);
    let client = monitor(&mut stage);
    let guard = acquire(&mut stage, &client, DAY, false);
    stage.world.crash(Host::Node(4));
    restart(&mut stage, &[0], false);
    rejoins(&mut stage, &[0]);
    assert!(has_key(&stage.world, 0, &guard));
    stage.assert_safe();
}

/// Tries a lock ten times a second. Collects the errors.
fn poll(client: &Client, resource: &'static str) -> Rc<RefCell<Vec<Result<(), AcquireError>>>> {
    let results = Rc::<RefCell<Vec<_>>>::default();
    let theirs = Rc::clone(&results);
    let _: Pending<()> = client.start(async move |caller| {
        loop {
            let result = caller.locks.try_acquire(resource).await.map(drop);
            theirs.borrow_mut().push(result);
            caller.clock.sleep(ms(100)).await;
        }
    });
    results
}

#[test]
fn a_rolling_restart_refuses_no_lock_and_ends_no_lease() {
    for (nodes, ttl, with_data) in [(3, SECOND * 2, false), (3, DAY, true), (5, DAY, false)] {
        let mut stage = Stage::new(nodes, 3);
        let [holder, busy, rival] = [(); 3].map(|()| stage.client(|builder| builder));
        let guard = acquire(&mut stage, &holder, ttl, true);
        let (free, held) = (poll(&busy, "free"), poll(&rival, "held"));
        for node in 0..nodes as u8 {
            stage.pass(SECOND * 3);
            restart(&mut stage, &[node], with_data);
        }
        stage.pass(SECOND * 3);
        assert!(free.borrow().len() > 60 && free.borrow().iter().all(Result::is_ok), "{free:?}");
        assert!(held.borrow().iter().all(Result::is_err), "a second holder");
        assert!(guard.is_held() && (0..nodes as u8).all(|node| has_key(&stage.world, node, &guard)));
        stage.call(&holder, async move |_| guard.extend(ttl).await).expect("still held");
        stage.assert_safe();
    }
}

#[test]
fn after_all_nodes_restart_leases_continue_at_once_and_grants_follow_the_quarantine() {
    let mut stage = Stage::new(3, 3);
    let [holder, early, late] = [(); 3].map(|()| stage.client(|builder| builder));
    let guard = acquire(&mut stage, &holder, DAY, false);
    restart(&mut stage, &[0, 1, 2], true);
    let restarted = stage.world.time.now();
    let since = |stage: &Stage| Duration::from_micros(stage.world.time.now() - restarted);
    stage.pass(ms(50));
    stage.call(&holder, async move |_| guard.extend(DAY).await.map(|_| guard.keep())).expect("still held");
    assert!(since(&stage) < SECOND);
    stage.world.crash(holder.host);

    // A rejoin during the quarantine must not shorten it.
    stage.pass(SECOND);
    restart(&mut stage, &[0], false);
    stage.pass(ms(50));
    assert!(!is_granted(&mut stage, &early, "free"));
    rejoins(&mut stage, &[0]);
    restart(&mut stage, &[1], false);
    stage.pass(ms(50));
    assert!(!is_granted(&mut stage, &early, "free"));
    rejoins(&mut stage, &[1]);
    stage.pass(CAP - SECOND * 2 - since(&stage));
    assert!(!is_granted(&mut stage, &early, "free"));
    stage.world.crash(early.host);

    stage.pass(CAP + SECOND - since(&stage));
    assert!(is_granted(&mut stage, &late, "free") && !is_granted(&mut stage, &late, "held"));
    assert!(since(&stage) < CAP + SECOND * 2);
    stage.assert_safe();
}

#[test]
fn the_quarantine_protects_a_lease_that_every_node_has_lost() {
    const TTL: Duration = Duration::from_secs(5);
    let mut stage = Stage::new(3, 2);
    let [holder, rival] =
        [(); 2].map(|()| stage.client(|builder| builder.ttl(TTL).restart_after_total_loss(true)));
    stage.warm(&rival, TTL);
    let guard = acquire(&mut stage, &holder, TTL, false);
    restart(&mut stage, &[0, 1, 2], false);
    let second = stage.call(&rival, async |caller| caller.acquire("held", TTL, TTL + REJOIN).await);
    assert!(second.is_some_and(|second| second.token > guard.token()));
    stage.assert_safe();
}

#[test]
fn a_holder_restores_a_missing_key_long_before_its_first_extension() {
    let mut stage = Stage::new(3, 1);
    let client = stage.client(|builder| builder);
    stage.warm(&client, SECOND);
    stage.world.refuse(client.host, 0, true);
    let guard = acquire(&mut stage, &client, DAY, false);
    stage.world.refuse(client.host, 0, false);
    assert!(!has_key(&stage.world, 0, &guard));
    assert!(stage.world.run_until(REPAIR, |world| has_key(world, 0, &guard)));
    stage.assert_safe();
}

#[test]
fn a_release_that_misses_a_node_stays_released_through_two_restarts() {
    let mut stage = Stage::new(3, 2);
    let (other, holder) = (monitor(&mut stage), stage.client(|builder| builder));
    let guard = acquire(&mut stage, &holder, SECOND * 240, false);
    let lease = guard.lease().clone();
    stage.world.refuse(holder.host, 0, true);
    stage.call(&holder, async |caller| {
        guard.release().await;
        caller.locks.drain(SECOND).await;
    });
    stage.world.crash(holder.host);
    assert!(has_key(&stage.world, 0, &lease), "the release missed this node");
    for node in [1, 2] {
        restart(&mut stage, &[node], false);
        rejoins(&mut stage, &[node]);
        assert!(!has_key(&stage.world, node, &lease), "the lease is back at node {node}");
    }
    assert!(is_granted(&mut stage, &other, "held"));
    stage.assert_safe();
}

#[test]
fn a_rejoin_copies_more_leases_than_one_page_holds() {
    const LEASES: usize = 1_100;
    let mut stage = Stage::new(3, 1);
    let client = monitor(&mut stage);
    let leases = stage.call(&client, async |caller| {
        let keep = async |index| {
            caller.locks.lock(&format!("lock-{index}")).ttl(DAY).acquire().await.expect("free").keep()
        };
        join_all((0..LEASES).map(keep)).await
    });
    restart(&mut stage, &[0], false);
    rejoins(&mut stage, &[0]);
    assert!(leases.iter().all(|lease| has_key(&stage.world, 0, lease)));
}

/// Three machines, each near one node, try 50 jobs at the same instants. Returns the runs of each job.
fn cron(instants: u32, retry: bool, fault: fn(&mut World)) -> Vec<u32> {
    const PERIOD: Duration = Duration::from_secs(3);
    let runs = Arc::new(Mutex::new(BTreeMap::<String, (u32, u32)>::new()));
    let theirs = Arc::clone(&runs);
    let mut world = world(7, 3, move |mut worker| {
        let runs = Arc::clone(&theirs);
        async move {
            let locks = worker.client().ttl(PERIOD * 5).build().expect("a lock");
            locks.acquire("warm").await.expect("free").release().await;
            for instant in 1..=instants {
                worker.clock.sleep((Timestamp::ORIGIN + PERIOD * instant).since(worker.clock.now())).await;
                let tick = async |job| {
                    let name = format!("{instant}/{job}");
                    let request = locks.lock(&name);
                    let result = if retry {
                        request.try_acquire().await
                    } else {
                        request.max_attempts(1).acquire().await
                    };
                    assert!(matches!(result, Ok(_) | Err(AcquireError::Contended { .. })), "{result:?}");
                    let mut runs = runs.lock().expect("no panic");
                    let (ended, ran) = runs.entry(name).or_default();
                    (*ended, *ran) = (*ended + 1, *ran + u32::from(result.map(|guard| guard.keep()).is_ok()));
                };
                join_all((0..50).map(tick)).await;
            }
            // The host's runtime stops with this task.
            locks.drain(PERIOD).await;
        }
    });
    for (worker, node) in (0..3).flat_map(|worker| (0..3).map(move |node| (worker, node))) {
        world.slow(Host::Worker(worker), Host::Node(node), if worker == node { ms(4) } else { ms(12) });
    }
    world.run_until(PERIOD - ms(200), |_| false);
    fault(&mut world);
    world.run_until(PERIOD * (instants + 2), |_| false);
    let runs = runs.lock().expect("no panic");
    runs.values().filter(|(ended, _)| *ended == 3).map(|(_, ran)| *ran).collect()
}

#[test]
fn each_of_a_thousand_simultaneous_ticks_runs_exactly_once() {
    assert!(cron(1, false, |_| {}).contains(&0), "control: single attempts split the vote");
    assert_eq!(cron(20, true, |_| {}), [1; 1_000]);
}

#[test]
fn each_tick_runs_exactly_once_with_a_node_down() {
    assert_eq!(cron(20, true, |world| world.crash(Host::Node(2))), [1; 1_000]);
}

#[test]
fn a_first_attempt_succeeds_on_distant_nodes() {
    first_attempt_from_afar(true);
    first_attempt_from_afar(false);
}

fn first_attempt_from_afar(bootstrapped: bool) {
    let outcome = Arc::new(Mutex::new(None));
    let theirs = Arc::clone(&outcome);
    let mut world = world(3, 3, move |mut worker| {
        let outcome = Arc::clone(&theirs);
        async move {
            if worker.host == Host::Worker(0) {
                let locks = worker.client().build().expect("a lock");
                let result = locks.try_acquire("far").await.map(drop);
                *outcome.lock().expect("no panic") = Some(result);
            } else if bootstrapped {
                worker.locks.join(|_| {}).await.expect("Redis nodes");
            }
        }
    });
    world.node_hosts().for_each(|node| world.slow(Host::Worker(0), node, ms(100)));
    world.run_until(SECOND * 10, |_| outcome.lock().expect("no panic").is_some());
    assert_eq!(*outcome.lock().expect("no panic"), Some(Ok(())));
}
