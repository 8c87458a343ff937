//! Progress in virtual time: nodes vote again within two seconds and leases survive restarts (R15), and a
//! split vote has a winner (R16).

use std::assert_matches;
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

use crate::harness::{Client, Harness, PendingCall, SECOND};
use crate::world::worker::{Job, LockSettings, MAX_REJOIN_WAIT, Worker};
use crate::world::{Host, NodeLists, World, WorldConfig};

/// A restarted node votes again within this time.
const REJOIN_LIMIT: Duration = Duration::from_secs(2);
/// A holder restores a missing key within this time.
const RESTORE_LIMIT: Duration = Duration::from_secs(2);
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
    let lock = LockSettings {
        mode,
        ttl: SECOND,
        node_timeout: ms(500),
        drift,
        max_rejoin_wait: MAX_REJOIN_WAIT,
        auto_join: true,
        mutants,
    };
    let (tick, latency) = (ms(4), ms(8));
    let world_config = WorldConfig {
        seed,
        executes_lua: false,
        nodes,
        workers: 3,
        lock,
        tick,
        latency,
        latency_curve: 5.0,
        node_lists: NodeLists::Rotated,
    };
    let job: Job = Arc::new(move |worker| Box::pin(work(worker)));
    World::new(world_config, &job)
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum ClientKind {
    /// Each makes one attempt and exits.
    ShortLived,
    /// A server without traffic.
    Idle,
    Busy,
}

/// The state that the test shares with its clients.
#[derive(Default)]
struct TestState {
    first_lock_held: bool,
    /// Makes idle clients acquire locks too.
    wants_lock: bool,
    tokens: Vec<u64>,
}

/// Worker 0 takes `held` once and leaves. The others are the clients under test.
async fn client(
    mut worker: Worker,
    (kind, ttl, max_rejoin_wait): (ClientKind, Duration, Duration),
    state: Arc<Mutex<TestState>>,
) {
    let state = || state.lock().expect("no panic");
    let connect = |worker: &mut Worker| {
        worker.client().ttl(ttl.min(ms(300))).max_rejoin_wait(max_rejoin_wait).build().expect("a lock")
    };
    let mut locks = connect(&mut worker);
    if worker.host == Host::Worker(0) {
        locks.lock("held").ttl(ttl).acquire().await.expect("free").keep();
        locks.drain(SECOND).await;
        state().first_lock_held = true;
        return;
    }
    if kind == ClientKind::Idle {
        let locks = locks.clone();
        tokio::spawn(async move { locks.monitor().await });
    }
    loop {
        worker.sleep_up_to(ms(400)).await;
        let (first_lock_held, wants_lock) = (state().first_lock_held, kind != ClientKind::Idle);
        if !first_lock_held || !(wants_lock || state().wants_lock) {
            continue;
        }
        if kind == ClientKind::ShortLived {
            locks = connect(&mut worker);
        }
        if let Ok(guard) = locks.try_acquire("free").await {
            state().tokens.extend(guard.token().map(|token| token.get()));
            guard.release().await;
            assert!(ttl < DAY || locks.try_acquire("held").await.is_err(), "a second holder");
        }
        if kind == ClientKind::ShortLived {
            locks.drain(SECOND).await;
            locks = connect(&mut worker);
        }
    }
}

/// Each node in turn loses its data, sometimes while others restart and a joiner dies.
fn assert_recovers(seed: u64, nodes: u8, case: (ClientKind, Duration, Duration)) {
    let (shared, mut rng) = (Arc::new(Mutex::new(TestState::default())), fastrand::Rng::with_seed(seed));
    let state = || shared.lock().expect("no panic");
    let for_workers = Arc::clone(&shared);
    let mut world = world(seed, nodes.into(), move |worker| client(worker, case, Arc::clone(&for_workers)));
    assert!(world.run_until(SECOND * 5, |_| state().first_lock_held), "seed {seed}: no first lock");
    let quarantine = case.1.min(case.2);
    for wiped in 0..nodes / 2 + 1 {
        world.wipe(wiped);
        let others = rng.bool();
        world.node_hosts().filter(|_| others && rng.bool()).for_each(|node| world.crash(node));
        world.node_hosts().for_each(|node| world.restart(node));
        world.take_joiner();
        let mut steps_until_crash = rng.u8(..8);
        let all_vote = world.run_until(REJOIN_LIMIT, |world| {
            if let Some(joiner) = world.take_joiner() {
                if steps_until_crash == 0 {
                    world.crash(joiner);
                    world.restart(joiner);
                }
                steps_until_crash = steps_until_crash.wrapping_sub(1);
            }
            world.all_vote_in_one_epoch()
        });
        assert!(
            all_vote,
            "seed {seed}, {case:?}: node {wiped} has no vote after {REJOIN_LIMIT:?}\n{}",
            world.tail()
        );
        let before = state().tokens.len();
        state().wants_lock = true;
        assert!(
            world.run_until(quarantine + SECOND * 3, |_| state().tokens.len() > before + 2),
            "seed {seed}, {case:?}: no lock"
        );
        state().wants_lock = false;
    }
    assert!(state().tokens.is_sorted_by(|earlier, later| earlier < later), "seed {seed}");
}

#[test]
fn nodes_vote_again_within_two_seconds_with_any_clients_and_any_ttl() {
    let kinds = [ClientKind::ShortLived, ClientKind::Idle, ClientKind::Busy];
    let cases =
        [ms(200), ms(1_500), DAY * 3].into_iter().flat_map(|ttl| kinds.map(|kind| (kind, ttl, SECOND * 2)));
    for (seed, case) in (0..crate::env_number("REDFENCE_SIM_SEEDS").unwrap_or(18)).zip(cases.cycle()) {
        assert_recovers(seed, if seed % 2 == 0 { 3 } else { 5 }, case);
    }
}

/// A client with the default settings that watches the nodes, as a server does.
fn monitor(harness: &mut Harness) -> Client {
    let client = harness.client(|builder| builder);
    harness.warm_up(&client, SECOND);
    client.start(async |caller| caller.locks.monitor().await);
    client
}

fn acquire(harness: &mut Harness, client: &Client, ttl: Duration, auto_extend: bool) -> LockGuard {
    let guard = harness.call(client, async move |caller| {
        caller.locks.lock("held").ttl(ttl).auto_extend(auto_extend).acquire().await
    });
    harness.run_for(ms(50));
    guard.expect("free")
}

fn is_granted(harness: &mut Harness, client: &Client, lock_name: &'static str) -> bool {
    harness.call(client, async move |caller| caller.locks.try_acquire(lock_name).await.is_ok())
}

fn has_key(world: &World, node: u8, lease: &Lease) -> bool {
    world.key(node, lease.resource()).is_some_and(|(owner, _)| owner == lease.owner())
}

/// Restarts nodes at the same moment, with their data or without.
fn restart(harness: &mut Harness, nodes: &[u8], with_data: bool) {
    for &node in nodes {
        if with_data { harness.world.crash(Host::Node(node)) } else { harness.world.wipe(node) }
    }
    nodes.iter().for_each(|node| harness.world.restart(Host::Node(*node)));
}

#[track_caller]
fn assert_rejoins(harness: &mut Harness, nodes: &[u8]) {
    let voting =
        harness.world.run_until(REJOIN_LIMIT, |world| nodes.iter().all(|node| world.has_vote(*node)));
    assert!(voting, "{nodes:?} have no vote after {REJOIN_LIMIT:?}");
}

#[test]
fn a_minority_votes_again_with_a_lease_of_a_day_and_leaves_other_keys_alone() {
    const DIGEST: &str = "0123456789abcdef0123456789abcdef";
    for (nodes, minority, with_data) in [(3, &[0][..], true), (3, &[0], false), (5, &[0, 3], false)] {
        let mut harness = Harness::new(nodes, 1);
        let client = monitor(&mut harness);
        let guard = acquire(&mut harness, &client, DAY, false);
        let others = [("digest", DIGEST.to_owned()), ("owner", guard.owner().to_string())];
        for (node, (key, value)) in
            (0..nodes as u8).flat_map(|node| others.iter().map(move |key| (node, key)))
        {
            harness.world.command(node, &["SET", key, value, "PX", "86400000"]);
        }
        restart(&mut harness, minority, with_data);
        assert_rejoins(&mut harness, minority);
        for node in 0..nodes as u8 {
            assert!(has_key(&harness.world, node, &guard), "node {node} lacks the lease");
            let kept = with_data || !minority.contains(&node);
            assert!(
                others.iter().all(|(key, _)| harness.world.key(node, key).is_some() == kept),
                "node {node}"
            );
        }
        harness.assert_safe();
    }
}

#[test]
fn a_node_that_is_down_does_not_stop_the_rejoin_of_another() {
    let mut harness = Harness::new(5, 1);
    let client = monitor(&mut harness);
    let guard = acquire(&mut harness, &client, DAY, false);
    harness.world.crash(Host::Node(4));
    restart(&mut harness, &[0], false);
    assert_rejoins(&mut harness, &[0]);
    assert!(has_key(&harness.world, 0, &guard));
    harness.assert_safe();
}

/// Tries a lock ten times a second. Collects the errors.
fn poll(client: &Client, lock_name: &'static str) -> Rc<RefCell<Vec<Result<(), AcquireError>>>> {
    let results = Rc::<RefCell<Vec<_>>>::default();
    let for_workers = Rc::clone(&results);
    let _: PendingCall<()> = client.start(async move |caller| {
        loop {
            let result = caller.locks.try_acquire(lock_name).await.map(drop);
            for_workers.borrow_mut().push(result);
            caller.clock.sleep(ms(100)).await;
        }
    });
    results
}

#[test]
fn a_rolling_restart_refuses_no_lock_and_ends_no_lease() {
    for (nodes, ttl, with_data) in [(3, SECOND * 2, false), (3, DAY, true), (5, DAY, false)] {
        let mut harness = Harness::new(nodes, 3);
        let [holder, busy, rival] = [(); 3].map(|()| harness.client(|builder| builder));
        let guard = acquire(&mut harness, &holder, ttl, true);
        let (free, held) = (poll(&busy, "free"), poll(&rival, "held"));
        for node in 0..nodes as u8 {
            harness.run_for(SECOND * 3);
            restart(&mut harness, &[node], with_data);
        }
        harness.run_for(SECOND * 3);
        assert!(free.borrow().len() > 60 && free.borrow().iter().all(Result::is_ok), "{free:?}");
        assert!(held.borrow().iter().all(Result::is_err), "a second holder");
        assert!(guard.is_held() && (0..nodes as u8).all(|node| has_key(&harness.world, node, &guard)));
        harness.call(&holder, async move |_| guard.extend(ttl).await).expect("still held");
        harness.assert_safe();
    }
}

#[test]
fn after_all_nodes_restart_leases_continue_at_once_and_grants_follow_the_quarantine() {
    let mut harness = Harness::new(3, 3);
    let [holder, early, late] = [(); 3].map(|()| harness.client(|builder| builder));
    let guard = acquire(&mut harness, &holder, DAY, false);
    restart(&mut harness, &[0, 1, 2], true);
    let restarted = harness.world.time.now();
    let since = |harness: &Harness| Duration::from_micros(harness.world.time.now() - restarted);
    harness.run_for(ms(50));
    harness.call(&holder, async move |_| guard.extend(DAY).await.map(|_| guard.keep())).expect("still held");
    assert!(since(&harness) < SECOND);
    harness.world.crash(holder.host);

    // A rejoin during the quarantine must not shorten it.
    harness.run_for(SECOND);
    restart(&mut harness, &[0], false);
    harness.run_for(ms(50));
    assert!(!is_granted(&mut harness, &early, "free"));
    assert_rejoins(&mut harness, &[0]);
    restart(&mut harness, &[1], false);
    harness.run_for(ms(50));
    assert!(!is_granted(&mut harness, &early, "free"));
    assert_rejoins(&mut harness, &[1]);
    harness.run_for(MAX_REJOIN_WAIT - SECOND * 2 - since(&harness));
    assert!(!is_granted(&mut harness, &early, "free"));
    harness.world.crash(early.host);

    harness.run_for(MAX_REJOIN_WAIT + SECOND - since(&harness));
    assert!(is_granted(&mut harness, &late, "free") && !is_granted(&mut harness, &late, "held"));
    assert!(since(&harness) < MAX_REJOIN_WAIT + SECOND * 2);
    harness.assert_safe();
}

#[test]
fn the_quarantine_protects_a_lease_that_every_node_has_lost() {
    const TTL: Duration = Duration::from_secs(5);
    let mut harness = Harness::new(3, 2);
    let [holder, rival] =
        [(); 2].map(|()| harness.client(|builder| builder.ttl(TTL).restart_after_total_loss(true)));
    harness.warm_up(&rival, TTL);
    let guard = acquire(&mut harness, &holder, TTL, false);
    restart(&mut harness, &[0, 1, 2], false);
    let second = harness.call(&rival, async |caller| caller.acquire("held", TTL, TTL + REJOIN_LIMIT).await);
    assert!(second.is_some_and(|second| second.token > guard.token()));
    harness.assert_safe();
}

#[test]
fn a_holder_restores_a_missing_key_long_before_its_first_extension() {
    let mut harness = Harness::new(3, 1);
    let client = harness.client(|builder| builder);
    harness.warm_up(&client, SECOND);
    harness.world.refuse(client.host, 0, true);
    let guard = acquire(&mut harness, &client, DAY, false);
    harness.world.refuse(client.host, 0, false);
    assert!(!has_key(&harness.world, 0, &guard));
    assert!(harness.world.run_until(RESTORE_LIMIT, |world| has_key(world, 0, &guard)));
    harness.assert_safe();
}

#[test]
fn a_release_that_misses_a_node_stays_released_through_two_restarts() {
    let mut harness = Harness::new(3, 2);
    let (other, holder) = (monitor(&mut harness), harness.client(|builder| builder));
    let guard = acquire(&mut harness, &holder, SECOND * 240, false);
    let lease = guard.lease().clone();
    harness.world.refuse(holder.host, 0, true);
    harness.call(&holder, async |caller| {
        guard.release().await;
        caller.locks.drain(SECOND).await;
    });
    harness.world.crash(holder.host);
    assert!(has_key(&harness.world, 0, &lease), "the release missed this node");
    for node in [1, 2] {
        restart(&mut harness, &[node], false);
        assert_rejoins(&mut harness, &[node]);
        assert!(!has_key(&harness.world, node, &lease), "the lease is back at node {node}");
    }
    assert!(is_granted(&mut harness, &other, "held"));
    harness.assert_safe();
}

#[test]
fn a_rejoin_copies_more_leases_than_one_page_holds() {
    const LEASES: usize = 1_100;
    let mut harness = Harness::new(3, 1);
    let client = monitor(&mut harness);
    let leases = harness.call(&client, async |caller| {
        let keep = async |index| {
            caller.locks.lock(format!("lock-{index}")).ttl(DAY).acquire().await.expect("free").keep()
        };
        join_all((0..LEASES).map(keep)).await
    });
    restart(&mut harness, &[0], false);
    assert_rejoins(&mut harness, &[0]);
    assert!(leases.iter().all(|lease| has_key(&harness.world, 0, lease)));
}

/// Three machines, each near one node, try 50 jobs at the same instants. Returns the runs of each job.
fn cron(instants: u32, retry: bool, fault: fn(&mut World)) -> Vec<u32> {
    const PERIOD: Duration = Duration::from_secs(3);
    let runs = Arc::new(Mutex::new(BTreeMap::<String, (u32, u32)>::new()));
    let for_workers = Arc::clone(&runs);
    let mut world = world(7, 3, move |mut worker| {
        let runs = Arc::clone(&for_workers);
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
                    assert_matches!(result, Ok(_) | Err(AcquireError::Contended { .. }));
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
        world.set_latency(
            Host::Worker(worker),
            Host::Node(node),
            if worker == node { ms(4) } else { ms(12) },
        );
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
    assert_first_attempt_succeeds(true);
    assert_first_attempt_succeeds(false);
}

fn assert_first_attempt_succeeds(bootstrapped: bool) {
    let outcome = Arc::new(Mutex::new(None));
    let for_workers = Arc::clone(&outcome);
    let mut world = world(3, 3, move |mut worker| {
        let outcome = Arc::clone(&for_workers);
        async move {
            if worker.host == Host::Worker(0) {
                let locks = worker.client().build().expect("a lock");
                let result = locks.try_acquire("far").await.map(drop);
                *outcome.lock().expect("no panic") = Some(result);
            } else if bootstrapped {
                worker.locks.admin().join(|_| {}).await.expect("Redis nodes");
            }
        }
    });
    world.node_hosts().for_each(|node| world.set_latency(Host::Worker(0), node, ms(100)));
    world.run_until(SECOND * 10, |_| outcome.lock().expect("no panic").is_some());
    assert_eq!(*outcome.lock().expect("no panic"), Some(Ok(())));
}

#[test]
fn an_idle_monitor_notices_data_that_is_lost_under_an_open_connection() {
    let mut harness = Harness::new(3, 1);
    let _client = monitor(&mut harness);
    harness.run_for(SECOND * 5);
    harness.world.evict(0, None, true);
    assert!(!harness.world.has_vote(0));
    assert!(harness.world.run_until(SECOND * 30 + REJOIN_LIMIT, |world| world.has_vote(0)));
    harness.assert_safe();
}
