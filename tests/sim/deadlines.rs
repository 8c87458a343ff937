//! The deadlines of the lock, in virtual time. `tests/redis/live` runs the same situations on real servers, and
//! asserts only their order and outcome.

use std::assert_matches;
use std::ops::RangeInclusive;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::future::{FutureExt, LocalBoxFuture};
use redfence::lock::clock::Clock;
use redfence::lock::error::AcquireError;
use redfence::lock::{LostReason, ReleaseOutcome};
use redfence::{DistributedLock, LockBuilder};
use redfence_proto::Timestamp;

use crate::scripted::world_config;
use crate::world::capture::NotificationFault;
use crate::world::worker::{Job, Worker};
use crate::world::{Host, World, WorldConfig};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const TTL: Duration = ms(6_000);
const NODE_TIMEOUT: Duration = ms(300);

/// Every message takes half of this.
const ROUND_TRIP: Duration = ms(10);

/// Timers round up to the next simulation step.
const STEP: Duration = ms(1);

const CLIENT: Host = Host::Worker(0);

/// One host with any number of clients, and three nodes.
struct Fixture {
    worker: Worker,
    /// `None` ends the run.
    faults: mpsc::Sender<Option<fn(&mut World)>>,
}

fn run_script(script: fn(Fixture) -> LocalBoxFuture<'static, ()>) {
    let (faults, requested) = mpsc::channel();
    let job: Job = Arc::new(move |worker| {
        let end = faults.clone();
        let script = script(Fixture { worker, faults: faults.clone() });
        script.map(move |()| end.send(None).expect("the world runs")).boxed_local()
    });
    let mut world = World::new(WorldConfig { tick: STEP, ..world_config(1, 1_000, 100) }, &job);
    world.node_hosts().for_each(|node| world.set_latency(CLIENT, node, ROUND_TRIP / 2));
    let ended = world.run_until(ms(60_000), |world| {
        requested.try_iter().any(|fault| fault.map(|fault| fault(world)).is_none())
    });
    assert!(ended, "the script hangs");
}

impl Fixture {
    fn builder(&mut self) -> LockBuilder {
        self.worker.client().ttl(TTL).node_timeout(NODE_TIMEOUT)
    }

    /// Returns a client that is connected, and has loaded its scripts on all nodes.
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

    async fn sleep(&self, duration: Duration) {
        self.worker.clock.sleep(duration).await;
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

fn partition_two_nodes(world: &mut World) {
    [0, 2].into_iter().for_each(|node| world.partition(CLIENT, Host::Node(node)));
}

fn partition_all_nodes(world: &mut World) {
    world.node_hosts().for_each(|node| world.partition(CLIENT, node));
}

#[test]
fn b6_a_silent_node_adds_nothing_to_a_round_trip() {
    run_script(|mut fixture| {
        Box::pin(async move {
            let locks = fixture.connected().await;
            fixture.inject(|world| world.partition(CLIENT, Host::Node(2))).await;
            // The loop runs long enough for the client to close the silent connection.
            for round in 0..50 {
                let since = fixture.now();
                let guard = locks.try_acquire(&format!("r{round}")).await.expect("two nodes answer");
                guard.extend(TTL).await.expect("two nodes answer");
                assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
                fixture.assert_took(since, ROUND_TRIP * 3);
            }
        })
    });
}

#[test]
fn b6_b72_without_a_quorum_attempts_and_waits_end_on_time() {
    run_script(|mut fixture| {
        Box::pin(async move {
            let clients = [fixture.connected().await, fixture.builder().build().expect("a lock")];
            // A partitioned link would refuse new connections at once.
            let hold_two = |world: &mut World| (1..3).for_each(|node| world.hold(CLIENT, Host::Node(node)));
            fixture.inject(hold_two).await;
            let since = fixture.now();
            clients[0].try_acquire("r").await.expect_err("no quorum");
            fixture.assert_took(since, NODE_TIMEOUT);
            // With two silent nodes, and then with three.
            for _ in 0..2 {
                for locks in &clients {
                    for wait in [ms(50), ms(1_000)] {
                        let since = fixture.now();
                        let error = locks.acquire_timeout("r", wait).await.expect_err("no quorum");
                        assert_matches!(error, AcquireError::NoQuorum { .. });
                        fixture.assert_took(since, wait);
                    }
                }
                fixture.inject(|world| world.hold(CLIENT, Host::Node(0))).await;
            }
        })
    });
}

#[test]
fn b12_b13_a_refused_caller_waits_for_its_pauses_or_its_timeout_and_no_longer() {
    run_script(|mut fixture| {
        Box::pin(async move {
            let (holder, locks) = (fixture.connected().await, fixture.connected().await);
            let _guard = holder.lock("r").auto_extend(true).acquire().await.expect("free");
            // A pause is drawn from the upper half of the backoff.
            let (request, pause) = (locks.lock("r"), ms(1_000));
            let limited = |attempts| request.clone().backoff(pause, pause).max_attempts(attempts);
            for (request, min, max) in [
                // A second round trip distinguishes a holder from a split vote.
                (request.clone().timeout(Duration::ZERO), ROUND_TRIP * 2, ROUND_TRIP * 2),
                (limited(1), ROUND_TRIP, ROUND_TRIP),
                (limited(2), pause / 2 + ROUND_TRIP * 2, pause + ROUND_TRIP * 2),
                (limited(3), pause + ROUND_TRIP * 3, pause * 2 + ROUND_TRIP * 3),
                (request.clone().timeout(ms(3_500)), ms(3_500), ms(3_500)),
            ] {
                let since = fixture.now();
                let error = request.acquire().await.expect_err("it is held");
                assert_matches!(error, AcquireError::Contended { .. });
                fixture.assert_within(since, min..=max + STEP);
            }
        })
    });
}

#[test]
fn a_waiter_follows_a_release_by_a_round_trip_or_by_one_poll_if_the_notice_is_lost() {
    run_script(|mut fixture| {
        Box::pin(async move {
            let (holder, waiter) = (fixture.connected().await, fixture.connected().await);
            // The default backoff.
            for poll in [Duration::ZERO, ms(250) + ROUND_TRIP] {
                for held in [120, 333, 1_000].map(ms) {
                    let name = format!("{poll:?}/{held:?}");
                    let guard = holder.acquire(&name).await.expect("free");
                    let waiting = tokio::spawn(waiter.lock(&name).acquire());
                    fixture.sleep(held).await;
                    let since = fixture.now();
                    guard.release().await;
                    let _next = waiting.await.expect("no panic").expect("its turn");
                    fixture.assert_within(since, ROUND_TRIP..=ROUND_TRIP * 2 + poll + STEP);
                }
                fixture
                    .inject(|world| {
                        (0..3).for_each(|node| {
                            world.set_notification_fault(node, Some(NotificationFault::Lost))
                        })
                    })
                    .await;
            }
        })
    });
}

/// The holder does not ask its lease, because asking would notice the expiry and cancel the token.
#[test]
fn an_expiry_cancels_the_token_of_a_holder_that_only_waits_for_that() {
    run_script(|mut fixture| {
        Box::pin(async move {
            let holder = fixture.connected().await;
            let ttl = ms(250);
            let guard = holder.lock("r").auto_extend(false).ttl(ttl).acquire().await.expect("free");
            let cancellation = guard.cancellation_token();
            tokio::time::timeout(ttl, cancellation.cancelled()).await.expect("cancelled within the TTL");
            fixture.assert_took(guard.valid_until(), Duration::ZERO);
        })
    });
}

#[test]
fn b26_b49_a_lease_ends_with_its_validity_and_the_next_holder_follows_its_ttl() {
    run_script(|mut fixture| {
        Box::pin(async move {
            let (holder, waiter) = (fixture.connected().await, fixture.connected().await);
            let (since, ttl) = (fixture.now(), ms(250));
            let guard = holder.lock("r").auto_extend(false).ttl(ttl).acquire().await.expect("free");
            let waiting = tokio::spawn(waiter.lock("r").backoff(TTL, TTL).acquire());
            assert_eq!(guard.lost().await, LostReason::Expired);
            fixture.assert_took(guard.valid_until(), Duration::ZERO);
            fixture.assert_within(since, ttl * 8 / 10..=ttl * 85 / 100);
            let _next = waiting.await.expect("no panic").expect("the keys expire");
            fixture.assert_within(since, ttl..=ttl + ROUND_TRIP * 4);

            let since = fixture.now();
            assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
            fixture.assert_within(since, Duration::ZERO..=ROUND_TRIP + STEP);
        })
    });
}

#[test]
fn b55_b65_at_silent_nodes_a_release_and_a_drain_end_on_time() {
    run_script(|mut fixture| {
        Box::pin(async move {
            let locks = fixture.connected().await;
            let work = async |_| {
                fixture.inject(partition_all_nodes).await;
                fixture.now()
            };
            let worked = locks.run("r", work).await.expect("the lock was held");
            fixture.assert_took(worked, NODE_TIMEOUT);
            let since = fixture.now();
            assert!(!locks.drain(ms(500)).await);
            fixture.assert_took(since, ms(500));
        })
    });
}

/// The bounds are those that `LockBuilder::extend_interval` documents.
#[test]
fn b32_b36_extensions_resume_after_an_outage_and_a_loss_is_reported_on_time() {
    run_script(|mut fixture| {
        Box::pin(async move {
            let interval = ms(1_000);
            let locks = fixture.builder().extend_interval(interval).build().expect("a lock");
            let guard = locks.lock("r").auto_extend(true).acquire().await.expect("free");
            guard.extended(guard.valid_until()).await;
            guard.extended(guard.valid_until()).await;
            let since = fixture.now();
            guard.extended(guard.valid_until()).await;
            fixture.assert_within(since, interval - STEP..=interval + ROUND_TRIP + STEP);

            // The outage swallows one round, and leaves the connections dead.
            let since = fixture.now();
            fixture.inject(partition_all_nodes).await;
            fixture.sleep(interval + NODE_TIMEOUT).await;
            fixture.inject(|world| world.node_hosts().for_each(|node| world.repair(CLIENT, node))).await;
            guard.extended(guard.valid_until()).await;
            fixture.assert_within(since, interval..=interval + ms(1_000) + ROUND_TRIP * 5);

            fixture.inject(partition_two_nodes).await;
            let valid_until = guard.valid_until();
            assert_eq!(guard.lost().await, LostReason::Expired);
            assert!(fixture.now() >= valid_until);
            fixture.assert_took(valid_until, Duration::ZERO);
        })
    });
}

#[test]
fn b39_automatic_extension_ends_at_the_longest_hold() {
    run_script(|mut fixture| {
        Box::pin(async move {
            let locks = fixture.connected().await;
            let (since, max_hold) = (fixture.now(), TTL * 3 / 2);
            let guard = locks.lock("r").auto_extend(true).max_hold(max_hold).acquire().await.expect("free");
            assert_eq!(guard.lost().await, LostReason::MaxHold);
            fixture.assert_within(since, max_hold..=max_hold + ROUND_TRIP + STEP);
        })
    });
}

#[test]
fn every_kind_of_guard_is_extended_unless_its_request_declines() {
    run_script(|mut fixture| {
        Box::pin(async move {
            let locks = fixture.connected().await;
            let plain = locks.lock("plain").await.expect("free");
            let permit = locks.semaphore("permits", 2).await.expect("free");
            let several = locks.lock_all(["a", "b"]).await.expect("free");
            let reader = locks.read("read").await.expect("free");
            let writer = locks.write("written").await.expect("free");
            let expiring = locks.lock("expiring").auto_extend(false).await.expect("free");
            fixture.sleep(TTL * 2).await;
            let held =
                [plain.is_held(), permit.is_held(), several.is_held(), reader.is_held(), writer.is_held()];
            assert_eq!(held, [true; 5]);
            assert_eq!(expiring.lost_reason(), Some(LostReason::Expired));
        })
    });
}

#[test]
fn the_default_maximum_hold_does_not_shorten_a_long_ttl() {
    run_script(|mut fixture| {
        Box::pin(async move {
            let hour = Duration::from_secs(3600);
            let guard = fixture.connected().await.lock("r").ttl(hour * 4).await.expect("free");
            assert!(guard.remaining() > hour * 3, "{:?}", guard.remaining());
        })
    });
}

/// The lease of a stored hold ends before the hold does, by the drift allowance.
#[test]
fn a_minimum_hold_keeps_its_length() {
    run_script(|mut fixture| {
        Box::pin(async move {
            let locks = fixture.connected().await;
            let span = TTL * 2;
            let since = fixture.now();
            locks.lock("r").min_hold(span).run(async |_| ()).await.expect("free");
            for node in &locks.inspect("r").await.expect("a name") {
                let stored = node.answer.as_ref().expect("an answer").remaining.expect("a key");
                assert!(stored < span + span / 40, "{stored:?}");
            }
            let _next = locks.lock("r").await.expect("no timeout");
            fixture.assert_within(since, span..=span + ms(200));
        })
    });
}

#[test]
fn a_check_does_not_end_a_portable_lease_that_lives_on_short_extensions() {
    run_script(|mut fixture| {
        Box::pin(async move {
            let locks = fixture.connected().await;
            let lease = locks.lock("r").ttl(TTL * 2).acquire_portable().await.expect("free");
            for _ in 0..40 {
                fixture.sleep(ms(400)).await;
                lease.extend(ms(1_000)).await.expect("it is held");
                lease.verify().await.expect("it is still held");
            }
            assert!(lease.remaining() < ms(1_000), "{:?}", lease.remaining());
        })
    });
}

/// Neither reconnections nor bootstrap attempts back off for more than a second.
#[test]
fn a_waiting_client_bootstraps_within_two_seconds_of_the_last_node_starting() {
    run_script(|mut fixture| {
        Box::pin(async move {
            fixture.inject(|world| world.node_hosts().for_each(|node| world.crash(node))).await;
            let locks = fixture.builder().build().expect("a lock");
            locks.try_acquire("r").await.expect_err("no node is up");
            let waiting = tokio::spawn(locks.lock("r").acquire());
            for _ in 0..3 {
                fixture.sleep(ms(700)).await;
                let start_next = |world: &mut World| {
                    let down = world.node_hosts().find(|node| world.is_down(*node));
                    world.restart(down.expect("a node"));
                };
                fixture.inject(start_next).await;
            }
            let since = fixture.now();
            let _guard = waiting.await.expect("no panic").expect("all nodes are up");
            fixture.assert_within(since, Duration::ZERO..=ms(2_000));
        })
    });
}
