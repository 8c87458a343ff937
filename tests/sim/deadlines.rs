//! The deadlines of the lock, in virtual time. `tests/live` runs the same situations on real servers, and
//! asserts only their order and outcome.

use std::ops::RangeInclusive;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::future::{FutureExt, LocalBoxFuture};
use redfence::lock::clock::Clock;
use redfence::lock::error::AcquireError;
use redfence::lock::{LostReason, ReleaseOutcome};
use redfence::{DistributedLock, LockBuilder};
use redfence_proto::Timestamp;

use crate::scripted::shape;
use crate::world::capture::Muffled;
use crate::world::worker::{Job, Worker};
use crate::world::{Host, Shape, World};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const TTL: Duration = ms(6_000);
const NODE_TIMEOUT: Duration = ms(300);

/// Every message takes half of this.
const ROUND_TRIP: Duration = ms(10);

/// Timers round up to the next step of the world.
const STEP: Duration = ms(1);

const CLIENT: Host = Host::Worker(0);

/// One host with any number of clients, and three nodes.
struct Scene {
    worker: Worker,
    /// `None` ends the run.
    faults: mpsc::Sender<Option<fn(&mut World)>>,
}

fn play(script: fn(Scene) -> LocalBoxFuture<'static, ()>) {
    let (faults, requested) = mpsc::channel();
    let job: Job = Arc::new(move |worker| {
        let end = faults.clone();
        let script = script(Scene { worker, faults: faults.clone() });
        script.map(move |()| end.send(None).expect("the world runs")).boxed_local()
    });
    let mut world = World::new(Shape { tick: STEP, ..shape(1, 1_000, 100) }, &job);
    world.node_hosts().for_each(|node| world.slow(CLIENT, node, ROUND_TRIP / 2));
    let ended = world.run_until(ms(60_000), |world| {
        requested.try_iter().any(|fault| fault.map(|fault| fault(world)).is_none())
    });
    assert!(ended, "the script hangs");
}

impl Scene {
    fn builder(&mut self) -> LockBuilder {
        self.worker.client().ttl(TTL).node_timeout(NODE_TIMEOUT)
    }

    /// A client that has its connections, and whose scripts the nodes know.
    async fn connected(&mut self) -> DistributedLock {
        let locks = self.builder().build().expect("a lock");
        let guard = locks.acquire("warm-up").await.expect("free");
        guard.extend(TTL).await.expect("held");
        guard.release().await;
        assert!(locks.drain(TTL).await);
        locks
    }

    async fn inject(&self, fault: fn(&mut World)) {
        self.faults.send(Some(fault)).expect("the world runs");
        self.sleep(STEP * 2).await;
    }

    async fn sleep(&self, span: Duration) {
        self.worker.clock.sleep(span).await;
    }

    fn now(&self) -> Timestamp {
        self.worker.clock.now()
    }

    #[track_caller]
    fn assert_within(&self, since: Timestamp, expected: RangeInclusive<Duration>) {
        let took = self.now().since(since);
        assert!(expected.contains(&took), "{took:?}, not {expected:?}");
    }

    #[track_caller]
    fn assert_took(&self, since: Timestamp, expected: Duration) {
        self.assert_within(since, expected..=expected + STEP);
    }
}

fn silence_two(world: &mut World) {
    [0, 2].into_iter().for_each(|node| world.cut(CLIENT, Host::Node(node)));
}

fn silence_all(world: &mut World) {
    world.node_hosts().for_each(|node| world.cut(CLIENT, node));
}

#[test]
fn b6_a_silent_node_adds_nothing_to_a_round_trip() {
    play(|mut scene| {
        Box::pin(async move {
            let locks = scene.connected().await;
            scene.inject(|world| world.cut(CLIENT, Host::Node(2))).await;
            // Long enough for the client to give the connection up.
            for round in 0..50 {
                let since = scene.now();
                let guard = locks.try_acquire(&format!("r{round}")).await.expect("two nodes answer");
                guard.extend(TTL).await.expect("two nodes answer");
                assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
                scene.assert_took(since, ROUND_TRIP * 3);
            }
        })
    });
}

#[test]
fn b6_b72_without_a_quorum_attempts_and_waits_end_on_time() {
    play(|mut scene| {
        Box::pin(async move {
            let clients = [scene.connected().await, scene.builder().build().expect("a lock")];
            // A cut link would refuse new connections at once.
            let hold_two = |world: &mut World| (1..3).for_each(|node| world.hold(CLIENT, Host::Node(node)));
            scene.inject(hold_two).await;
            let since = scene.now();
            clients[0].try_acquire("r").await.expect_err("no quorum");
            scene.assert_took(since, NODE_TIMEOUT);
            // With two silent nodes, and then with three.
            for _ in 0..2 {
                for locks in &clients {
                    for wait in [ms(50), ms(1_000)] {
                        let since = scene.now();
                        let error = locks.acquire_timeout("r", wait).await.expect_err("no quorum");
                        assert!(matches!(error, AcquireError::NoQuorum { .. }), "{error}");
                        scene.assert_took(since, wait);
                    }
                }
                scene.inject(|world| world.hold(CLIENT, Host::Node(0))).await;
            }
        })
    });
}

#[test]
fn b12_b13_a_refused_caller_waits_for_its_pauses_or_its_timeout_and_no_longer() {
    play(|mut scene| {
        Box::pin(async move {
            let (holder, locks) = (scene.connected().await, scene.connected().await);
            let _guard = holder.lock("r").auto_extend(true).acquire().await.expect("free");
            // A pause is drawn from the upper half of the backoff.
            let (request, pause) = (locks.lock("r"), ms(1_000));
            let limited = |attempts| request.clone().backoff(pause, pause).max_attempts(attempts);
            for (request, least, most) in [
                // One more read tells a holder from a split vote.
                (request.clone().timeout(Duration::ZERO), ROUND_TRIP * 2, ROUND_TRIP * 2),
                (limited(1), ROUND_TRIP, ROUND_TRIP),
                (limited(2), pause / 2 + ROUND_TRIP * 2, pause + ROUND_TRIP * 2),
                (limited(3), pause + ROUND_TRIP * 3, pause * 2 + ROUND_TRIP * 3),
                (request.clone().timeout(ms(3_500)), ms(3_500), ms(3_500)),
            ] {
                let since = scene.now();
                let error = request.acquire().await.expect_err("it is held");
                assert!(matches!(error, AcquireError::Contended { .. }), "{error}");
                scene.assert_within(since, least..=most + STEP);
            }
        })
    });
}

#[test]
fn a_waiter_follows_a_release_by_a_round_trip_or_by_one_poll_if_the_notice_is_lost() {
    play(|mut scene| {
        Box::pin(async move {
            let (holder, waiter) = (scene.connected().await, scene.connected().await);
            // The default backoff.
            for poll in [Duration::ZERO, ms(250) + ROUND_TRIP] {
                for held in [120, 333, 1_000].map(ms) {
                    let name = format!("{poll:?}/{held:?}");
                    let guard = holder.acquire(&name).await.expect("free");
                    let waiting = tokio::spawn(waiter.lock(&name).acquire());
                    scene.sleep(held).await;
                    let since = scene.now();
                    guard.release().await;
                    let _next = waiting.await.expect("no panic").expect("its turn");
                    scene.assert_within(since, ROUND_TRIP..=ROUND_TRIP * 2 + poll + STEP);
                }
                scene.inject(|world| (0..3).for_each(|node| world.muffle(node, Some(Muffled::Lost)))).await;
            }
        })
    });
}

#[test]
fn b26_b49_a_lease_ends_with_its_validity_and_the_next_holder_follows_its_ttl() {
    play(|mut scene| {
        Box::pin(async move {
            let (holder, waiter) = (scene.connected().await, scene.connected().await);
            let (since, ttl) = (scene.now(), ms(250));
            let guard = holder.lock("r").ttl(ttl).acquire().await.expect("free");
            let waiting = tokio::spawn(waiter.lock("r").backoff(TTL, TTL).acquire());
            assert_eq!(guard.lost().await, LostReason::Expired);
            scene.assert_took(guard.valid_until(), Duration::ZERO);
            scene.assert_within(since, ttl * 9 / 10..=ttl);
            let _next = waiting.await.expect("no panic").expect("the keys expire");
            scene.assert_within(since, ttl..=ttl + ROUND_TRIP * 4);

            let since = scene.now();
            assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
            scene.assert_within(since, Duration::ZERO..=ROUND_TRIP + STEP);
        })
    });
}

#[test]
fn b55_b65_at_silent_nodes_a_release_and_a_drain_end_on_time() {
    play(|mut scene| {
        Box::pin(async move {
            let locks = scene.connected().await;
            let work = async |_| {
                scene.inject(silence_all).await;
                scene.now()
            };
            let worked = locks.run("r", work).await.expect("the lock was held");
            scene.assert_took(worked, NODE_TIMEOUT);
            let since = scene.now();
            assert!(!locks.drain(ms(500)).await);
            scene.assert_took(since, ms(500));
        })
    });
}

/// The bounds are those that `LockBuilder::extend_interval` documents.
#[test]
fn b32_b36_extensions_resume_after_an_outage_and_a_loss_is_told_on_time() {
    play(|mut scene| {
        Box::pin(async move {
            let interval = ms(1_000);
            let locks = scene.builder().extend_interval(interval).build().expect("a lock");
            let guard = locks.lock("r").auto_extend(true).acquire().await.expect("free");
            guard.extended(guard.valid_until()).await;
            guard.extended(guard.valid_until()).await;
            let since = scene.now();
            guard.extended(guard.valid_until()).await;
            scene.assert_within(since, interval - STEP..=interval + ROUND_TRIP + STEP);

            // The outage swallows one round, and leaves the connections dead.
            let since = scene.now();
            scene.inject(silence_all).await;
            scene.sleep(interval + NODE_TIMEOUT).await;
            scene.inject(|world| world.node_hosts().for_each(|node| world.mend(CLIENT, node))).await;
            guard.extended(guard.valid_until()).await;
            scene.assert_within(since, interval..=interval + ms(1_000) + ROUND_TRIP * 5);

            scene.inject(silence_two).await;
            let valid_until = guard.valid_until();
            assert_eq!(guard.lost().await, LostReason::Expired);
            assert!(scene.now() >= valid_until);
            scene.assert_took(valid_until, Duration::ZERO);
        })
    });
}

#[test]
fn b39_automatic_extension_ends_at_the_longest_hold() {
    play(|mut scene| {
        Box::pin(async move {
            let locks = scene.connected().await;
            let (since, max_hold) = (scene.now(), TTL * 3 / 2);
            let guard = locks.lock("r").auto_extend(true).max_hold(max_hold).acquire().await.expect("free");
            assert_eq!(guard.lost().await, LostReason::MaxHold);
            scene.assert_within(since, max_hold..=max_hold + ROUND_TRIP + STEP);
        })
    });
}

/// Neither reconnects nor attempts to start the nodes pause for more than a second.
#[test]
fn a_waiting_client_starts_new_nodes_within_two_seconds_of_the_last() {
    play(|mut scene| {
        Box::pin(async move {
            scene.inject(|world| world.node_hosts().for_each(|node| world.crash(node))).await;
            let locks = scene.builder().build().expect("a lock");
            locks.try_acquire("r").await.expect_err("no node is up");
            let waiting = tokio::spawn(locks.lock("r").acquire());
            for _ in 0..3 {
                scene.sleep(ms(700)).await;
                let start_next = |world: &mut World| {
                    let down = world.node_hosts().find(|node| world.is_down(*node));
                    world.restart(down.expect("a node"));
                };
                scene.inject(start_next).await;
            }
            let since = scene.now();
            let _guard = waiting.await.expect("no panic").expect("all nodes are up");
            scene.assert_within(since, Duration::ZERO..=ms(2_000));
        })
    });
}
