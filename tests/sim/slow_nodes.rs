//! The third run of every seed: a holder survives slow nodes (`R32`).
//!
//! Once the locks are held, each reply takes up to a twelfth of the TTL. A minority of the nodes may be dead, and the
//! connections may break once. Every holder must keep its lease for three TTLs, and no release may report a loss.

use std::cell::Cell;
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::lock::error::ExtendError;
use redfence::lock::{PortableLease, ReleaseOutcome};
use redfence_proto::connection::patience::MAX_SLOW_REPLY;
use redfence_proto::mutant::Mutants;
use redfence_proto::{Drift, Timestamp, Ttl};

use crate::checker;
use crate::harness::{Harness, PendingCall, SECOND};
use crate::scripted::world_config;
use crate::world::caller::{Caller, LeaseHandle};
use crate::world::{Host, World, WorldConfig, is_lua_seed};

const TICK: Duration = Duration::from_millis(20);
const TTL_MILLIS: [u64; 6] = [2_500, 3_000, 5_000, 10_000, 30_000, 40_000];

/// How a lease is kept.
#[derive(Clone, Copy, Debug)]
enum Holder {
    /// A guard that extends itself, as in `run` and MCP.
    Guard,
    /// A guard whose user extends it, and releases it just before its deadline.
    ManualGuard,
    /// Extensions by owner value, as for HTTP and Python.
    Portable,
}

const HOLDERS: [(Holder, &str); 3] =
    [(Holder::Guard, "guard"), (Holder::ManualGuard, "manual"), (Holder::Portable, "portable")];

/// What happens to the connections, once.
#[derive(Clone, Copy, Debug)]
enum Breakage {
    None,
    Reset,
    /// They die without notice.
    Silence,
}

#[derive(Clone, Copy, Debug)]
struct Plan {
    nodes: usize,
    ttl: Duration,
    /// The longest time that a request and its reply take.
    round_trip: Duration,
    /// Whether the latency changes every second. Otherwise it is always the longest.
    has_jitter: bool,
    dead_nodes: usize,
    breakage: Breakage,
    /// Both count from the moment at which the locks are held.
    slow_from: Duration,
    breakage_at: Duration,
    /// Whether the portable lease is resumed for every extension, as by a server that has not granted it.
    resumes_each_time: bool,
}

impl Plan {
    fn draw(seed: u64, rng: &mut fastrand::Rng) -> Self {
        let nodes = rng.choice([3, 3, 5]).expect("a size");
        let ttl = Duration::from_millis(rng.choice(TTL_MILLIS).expect("a TTL"));
        // Each direction can take one step longer than its latency.
        let limit = (ttl / 12).min(MAX_SLOW_REPLY) - TICK * 2;
        let round_trip = if rng.bool() { limit } else { limit.mul_f64(rng.f64()) };
        Self {
            nodes,
            ttl,
            round_trip,
            has_jitter: rng.bool(),
            dead_nodes: if rng.bool() { nodes / 2 } else { 0 },
            breakage: rng.choice([Breakage::None, Breakage::Reset, Breakage::Silence]).expect("a breakage"),
            slow_from: ttl.mul_f64(rng.f64()),
            breakage_at: ttl.mul_f64(rng.f64() * 2.0),
            // Such a heartbeat takes three round trips, so "Timely replies" allows it half the time. It is chosen
            // without a draw, which would change the runs of pinned seeds.
            resumes_each_time: seed.is_multiple_of(2) && round_trip <= limit / 2,
        }
    }

    fn slow_down(&self, world: &mut World, rng: &mut fastrand::Rng) {
        for worker in world.workers() {
            for node in world.node_hosts() {
                let share = if self.has_jitter { rng.f64() } else { 1.0 };
                world.set_latency(worker, node, (self.round_trip / 2).mul_f64(share).max(TICK));
            }
        }
    }

    fn break_connections(&self, world: &mut World) {
        for node in self.dead_nodes as u8..self.nodes as u8 {
            match self.breakage {
                Breakage::None => {}
                Breakage::Reset => world.reset_connections(node),
                Breakage::Silence => {
                    world
                        .workers()
                        .for_each(|worker| _ = world.blackhole_connection(worker, Host::Node(node)));
                }
            }
        }
    }
}

/// Returns a description of the run if a holder has lost its lease, or the checker has found an error.
pub(crate) fn run(seed: u64, mutants: Mutants) -> Result<(), String> {
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x510e);
    let plan = Plan::draw(seed, &mut rng);
    let (mut harness, holders) = start_holders(seed, plan, mutants);

    for worker in harness.world.workers() {
        (0..plan.dead_nodes).for_each(|node| harness.world.partition(worker, Host::Node(node as u8)));
    }
    let mut elapsed = Duration::ZERO;
    let mut next_latency = plan.slow_from;
    let mut breakage_at = Some(plan.breakage_at);
    while holders.iter().any(|outcome| outcome.borrow().is_none()) {
        assert!(elapsed < plan.ttl * 6, "a holder hangs: {plan:?}\n{}", harness.world.tail());
        if elapsed >= next_latency {
            plan.slow_down(&mut harness.world, &mut rng);
            next_latency += if plan.has_jitter { SECOND } else { plan.ttl * 6 };
        }
        if breakage_at.take_if(|at| elapsed >= *at).is_some() {
            plan.break_connections(&mut harness.world);
        }
        harness.world.step();
        elapsed += TICK;
    }

    let tail = harness.world.tail();
    let mut errors = checker::check(&harness.world.log.take(), &harness.world).errors();
    for (outcome, (holder, _)) in holders.iter().zip(HOLDERS) {
        let error = outcome.take().expect("it has returned").err();
        errors.extend(error.map(|error| format!("{holder:?} on slow nodes: {error}")));
    }
    match errors.is_empty() {
        true => Ok(()),
        false => Err(format!("{tail}\n{plan:?}\nWRONG: {}", errors.join("\nWRONG: "))),
    }
}

/// Returns when each holder has its lock, on a host of its own.
fn start_holders(seed: u64, plan: Plan, mutants: Mutants) -> (Harness, [PendingCall<Result<(), String>>; 3]) {
    let defaults = world_config(HOLDERS.len(), 1_000, 500);
    let mut config = WorldConfig { seed, nodes: plan.nodes, tick: TICK, latency: TICK, ..defaults };
    config.lock.mutants = mutants;
    config.executes_lua = is_lua_seed(seed);
    let mut harness = Harness::with_config(config);
    let clients = HOLDERS.map(|_| harness.client(|builder| builder));
    clients.iter().for_each(|client| harness.warm_up(client, plan.ttl));
    let holders = std::array::from_fn(|index| {
        let (holder, lock_name) = HOLDERS[index];
        clients[index].start(async move |caller| hold(&caller, holder, lock_name, plan).await)
    });
    harness.run_for(SECOND / 2);
    (harness, holders)
}

/// Holds a lock for three TTLs, and releases it.
async fn hold(caller: &Caller, holder: Holder, lock_name: &'static str, plan: Plan) -> Result<(), String> {
    let ttl = plan.ttl;
    let request = caller.locks.lock(lock_name).ttl(ttl);
    let release = match holder {
        Holder::Guard => {
            let guard = request.acquire().await.expect("a free lock");
            tokio::select! {
                reason = guard.lost() => return Err(format!("lost: {reason}")),
                () = caller.clock.sleep(ttl * 3) => guard.release().await,
            }
        }
        Holder::ManualGuard => {
            let guard = request.auto_extend(false).acquire().await.expect("a free lock");
            keep_extending(caller, ttl, async || guard.extend(ttl).await.map(drop)).await?;
            caller.clock.sleep(guard.remaining().saturating_sub(TICK * 2)).await;
            guard.release().await
        }
        Holder::Portable => {
            let handle = caller.acquire(lock_name, ttl, SECOND).await.expect("a free lock");
            let lease = caller.resume(handle).await.expect("it is held");
            let deadline = Cell::new(lease.valid_until());
            let registered = (!plan.resumes_each_time).then_some(&lease);
            keep_extending(caller, ttl, async || extend_in_time(caller, handle, registered, &deadline).await)
                .await?;
            caller.release_with_report(&lease).await
        }
    };
    match release.outcome {
        ReleaseOutcome::NotHeld => Err(format!("the release reports a loss: {}", release.report)),
        _ => Ok(()),
    }
}

/// A remote holder gives a lease up at its deadline, whatever an extension reports later.
async fn extend_in_time(
    caller: &Caller,
    handle: LeaseHandle,
    registered: Option<&PortableLease>,
    deadline: &Cell<Timestamp>,
) -> Result<(), ExtendError> {
    let heartbeat = async {
        let resumed;
        let lease = match registered {
            Some(lease) => lease,
            None => {
                resumed = caller.try_resume(handle).await?;
                &resumed
            }
        };
        caller.try_extend(handle, lease, handle.ttl).await?;
        deadline.set(lease.valid_until());
        Ok(())
    };
    tokio::select! {
        outcome = heartbeat => outcome,
        () = caller.clock.sleep(deadline.get().since(caller.clock.now())) => Err(ExtendError::Lost(redfence::LostReason::Expired)),
    }
}

/// Extends for three TTLs as a heartbeat does: a third of the validity after the last success began, and soon
/// after a failure.
async fn keep_extending(
    caller: &Caller,
    ttl: Duration,
    extend: impl AsyncFn() -> Result<(), ExtendError>,
) -> Result<(), String> {
    let clock = &caller.clock;
    let end = clock.now() + ttl * 3;
    let margin = Drift::default().margin(Ttl::from_duration(ttl).expect("a valid TTL"));
    let interval = (ttl - margin) / 3;
    let mut next = clock.now() + interval;
    while next < end {
        clock.sleep(next.since(clock.now())).await;
        let start = clock.now();
        next = match extend().await {
            Ok(()) => start + interval,
            Err(ExtendError::NoQuorum { .. }) => clock.now() + ttl / 50,
            Err(error) => return Err(error.to_string()),
        };
    }
    Ok(())
}

/// Releases a guard just before its deadline, so slowly that its keys expire first (`R31`). Returns the checker's
/// errors.
pub(crate) fn release_behind_expiry(mutants: Mutants) -> Vec<String> {
    let mut config = WorldConfig { nodes: 3, ..world_config(1, 1_000, 500) };
    config.lock.mutants = mutants;
    let mut harness = Harness::with_config(config);
    let client = harness.client(|builder| builder.ttl(SECOND * 2).node_timeout(SECOND * 2));
    harness.warm_up(&client, SECOND * 2);
    let guard =
        harness.call(&client, async |caller| caller.locks.lock("r").auto_extend(false).await.expect("free"));
    // The keys outlive the deadline by the drift margin, which is a third of a second.
    (0..3).for_each(|node| harness.world.set_latency(client.host, Host::Node(node), SECOND * 2 / 5));
    harness.call(&client, async move |caller| {
        caller.clock.sleep(guard.remaining().saturating_sub(TICK)).await;
        guard.release().await
    });
    harness.run_for(SECOND * 2);
    checker::check(&harness.world.log.take(), &harness.world).errors()
}

/// The command that repeats a run.
pub(crate) fn replay_command(seed: u64) -> String {
    format!("replay: REDFENCE_SIM_SEED={seed} cargo test --test sim -- runs_on_slow_nodes --nocapture")
}

#[test]
fn keys_that_expire_during_a_release_are_no_loss() {
    assert_eq!(release_behind_expiry(Mutants::NONE), Vec::<String>::new());
}

/// In this run, the last heartbeat reaches one node after the release, which is itself slow to reach the others.
#[test]
fn a_late_heartbeat_does_not_make_its_clients_release_report_a_loss() {
    assert_eq!(run(2761, Mutants::NONE), Ok(()));
}

/// In this run, the connections die between the reply to their handshake and that to the extension.
#[test]
fn an_extension_survives_a_connection_that_dies_after_its_handshake() {
    assert_eq!(run(6592, Mutants::NONE), Ok(()));
}

/// The heartbeat meets the tombstone on node 0, and defers its own release (`R31`). It has all its replies before the
/// client's release has an outcome, because it is repeated on a new connection to node 2.
#[test]
fn a_drain_waits_for_a_deferred_release() {
    let latency = Duration::from_millis(100);
    let mut harness = Harness::new(3, 1);
    let client = harness.client(|builder| builder.ttl(SECOND * 5).node_timeout(SECOND * 2));
    let lease = harness.call(&client, async |caller| caller.locks.lock("r").acquire_portable().await);
    let lease = lease.expect("free");
    harness.run_for(latency);
    harness.world.set_latency(client.host, Host::Node(0), latency);
    harness.world.refuse(client.host, 1, true);
    harness.world.stall_connection(client.host, Host::Node(2));

    let drain_time = harness.call(&client, async move |caller| {
        let heartbeat = async {
            caller.clock.sleep(latency).await;
            lease.extend(SECOND * 5).await
        };
        let (released, extended) = tokio::join!(lease.release(), heartbeat);
        assert_eq!(released.outcome, ReleaseOutcome::Unknown);
        assert!(extended.is_err());
        let began = caller.clock.now();
        assert!(caller.locks.drain(SECOND).await);
        caller.clock.now().since(began)
    });
    assert!(drain_time >= latency * 2, "the release takes a round trip, not {drain_time:?}");
}

#[test]
fn unanswered_acquisitions_do_not_crowd_out_an_extension() {
    let mut harness = Harness::new(3, 1);
    let client = harness.client(|builder| builder.ttl(SECOND * 30).node_timeout(SECOND * 2));
    let guard =
        harness.call(&client, async |caller| caller.locks.lock("r").auto_extend(false).await.expect("free"));
    (0..3).for_each(|node| harness.world.hold(client.host, Host::Node(node)));
    // Each leaves in a pipeline of its own. After half a node timeout, they exceed the limit for a silent node.
    for name in 0..300 {
        client.start(async move |caller| drop(caller.locks.try_acquire(&format!("other-{name}")).await));
        harness.world.step();
    }
    let extension = client.start(async move |_| guard.extend(SECOND * 30).await);
    harness.run_for(SECOND / 10);
    (0..3).for_each(|node| harness.world.repair(client.host, Host::Node(node)));
    harness.finish(&extension).expect("an extension");
}

/// Replays `REDFENCE_SIM_SEED`, or `REDFENCE_SIM_SEEDS` seeds from there.
#[test]
fn runs_on_slow_nodes() {
    let first = crate::env_number("REDFENCE_SIM_SEED").unwrap_or(0);
    let count = crate::env_number("REDFENCE_SIM_SEEDS").unwrap_or(1);
    let failures: Vec<_> =
        (first..first + count).filter_map(|seed| Some((seed, run(seed, Mutants::NONE).err()?))).collect();
    for (seed, text) in &failures {
        eprintln!("{text}\n{}", replay_command(*seed));
    }
    assert_eq!(failures.len(), 0);
}
