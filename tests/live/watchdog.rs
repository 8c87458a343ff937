//! Extension that nobody asks for: it survives every error, and ends with the hold (field reports,
//! section C). Rules R7, R11 of `docs/safety.md`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::lock::error::AcquireError;
use redfence::lock::{LostReason, ReleaseOutcome, RunError};
use redfence::{DistributedLock, Lease, LockGuard};
use tokio::task::JoinHandle;

use crate::live::checker::{extends, library_panics, signed, soak};
use crate::live::clock::TestClock;
use crate::live::setup::{
    LONG, NAME, Proxied, SOON, bootstrap, builder, diskless, keys_expired, listed, locks, measured, ms,
    reach_all, soon, warm,
};
use crate::live::support::{Cluster, Live, Proxy, Restart, Stopwatch, eventually, live_tests, wait_until};

pub(crate) fn tests() -> Vec<Live> {
    let tests = live_tests![
        sync:
            b41_a_runtime_that_ends_stops_the_extensions,
            a_lease_tells_the_truth_while_its_runtime_is_blocked;
        current_thread:
            b39_the_longest_hold_is_respected,
            b39_a_deleted_lock_ends_the_work_and_is_not_made_again,
            b41_a_dropped_guard_stops_the_extensions,
            b42_a_task_that_panics_releases_its_lock,
            a_lock_is_not_re_entrant;
        multi_thread:
            b32_extension_survives_killed_connections_a_restart_and_a_pause,
            b32_an_outage_that_swallows_a_round_costs_no_lease,
            b33_cancelled_acquires_leave_no_key_and_no_extension,
            b36_loss_is_told_before_a_second_holder_can_come,
            b40_a_busy_machine_makes_no_silent_gap,
            b45_loss_of_all_nodes_is_told_once_and_crashes_nothing,
            b45c_ten_renewals_a_hold_and_none_after_its_end;
    ];
    let limit = soak(ms(180_000), ms(900_000));
    tests.into_iter().map(|test| test.within(limit)).collect()
}

/// A lock that extends itself.
async fn held(locks: &DistributedLock, ttl: Duration) -> LockGuard {
    locks.lock(NAME).ttl(ttl).timeout(SOON).auto_extend(true).acquire().await.expect("the lock is free")
}

async fn b32_extension_survives_killed_connections_a_restart_and_a_pause() {
    let nodes = Cluster::start(3);
    let ours = builder(nodes.urls()).extend_interval(ms(300)).build().expect("a lock");
    warm(&ours).await;
    for _ in 0..soak(2, 10) {
        let guard = held(&ours, LONG).await;
        for _ in 0..5 {
            // Those of the lock, and of nobody else: SKIPME spares the one that asks.
            nodes.each(|node| node.ask::<()>(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]));
            nodes.each(|node| node.ask::<()>(&["CLIENT", "KILL", "TYPE", "pubsub"]));
            tokio::time::sleep(ms(200)).await;
        }
        tokio::task::block_in_place(|| nodes[1].restart(Restart::KeepData));
        nodes.each(|node| node.ask::<()>(&["CLIENT", "PAUSE", "800", "ALL"]));
        // This blocks until the pause ends. Of the next extensions, only the first can predate the faults.
        assert!(signed(&nodes, &guard) >= 2);
        for _ in 0..3 {
            let until = guard.valid_until();
            eventually(SOON, || guard.valid_until() > until).await;
            assert!(guard.is_held(), "{guard:?}");
        }
        assert!(signed(&nodes, &guard) >= 2);
        assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    }
}

/// What `LockBuilder::extend_interval` says in numbers: the connections are given up after max(2 x
/// node_timeout, 1 s), and the next extension counts.
async fn b32_an_outage_that_swallows_a_round_costs_no_lease() {
    let site = Proxied::start(3);
    bootstrap(&site.nodes).await;
    let clock = TestClock::start();
    let (ttl, node_timeout, every) = (LONG, ms(500), ms(1_000));
    let ours = site
        .builder()
        .node_timeout(node_timeout)
        .extend_interval(every)
        .clock(clock.clone())
        .build()
        .expect("a lock");
    warm(&ours).await;
    let guard = held(&ours, ttl).await;
    let first = guard.valid_until();
    eventually(SOON, || guard.valid_until() > first).await;
    site.all(Proxy::forget);
    site.all(Proxy::drop_replies);
    eventually(SOON, || site.proxies.iter().filter(|proxy| extends(proxy) > 0).count() >= 2).await;
    let watch = Stopwatch::start();
    tokio::time::sleep(ms(1_200)).await;
    let swallowed = guard.valid_until();
    site.all(Proxy::pass);
    eventually(SOON, || guard.valid_until() > swallowed).await;
    measured("B32", "from a swallowed extension to the next that counts", watch.elapsed());
    assert!(guard.is_held(), "{guard:?}");
    assert_eq!(clock.paused(guard.release()).await.outcome, ReleaseOutcome::Released);
}

async fn b33_cancelled_acquires_leave_no_key_and_no_extension() {
    let site = Proxied::start(3);
    let ours = site.builder().extend_interval(ms(20)).build().expect("a lock");
    warm(&ours).await;
    let (mut cancelled, mut won) = (0, 0);
    for round in 0..soak(100, 300) {
        // Some attempts are cancelled however fast the nodes are.
        site.all(if round % 10 == 0 { Proxy::hold_replies } else { Proxy::pass });
        let acquiring = ours.lock(NAME).auto_extend(true).timeout(SOON).acquire();
        match tokio::time::timeout(ms(fastrand::u64(0..20)), acquiring).await {
            Err(_) => cancelled += 1,
            Ok(guard) => {
                won += 1;
                drop(guard.expect("nobody else wants it"));
            }
        }
    }
    measured("B33", "cancelled and won", (cancelled, won));
    assert!(cancelled > 0);
    assert!(ours.drain(LONG).await, "something was left to do");
    reach_all(&ours).await;
    assert!(!site.nodes.exists_anywhere(NAME), "{:?}", site.nodes.pttl(NAME));
    no_more_extensions(&site.proxies, ms(500)).await;
    assert!(!site.nodes.exists_anywhere(NAME));
}

async fn no_more_extensions(proxies: &[Proxy], watched: Duration) {
    proxies.iter().for_each(Proxy::forget);
    tokio::time::sleep(watched).await;
    assert_eq!(proxies.iter().map(extends).sum::<usize>(), 0, "an extension went out after the end");
}

async fn b36_loss_is_told_before_a_second_holder_can_come() {
    let nodes = Cluster::start(3);
    let (ours, theirs) = (locks(&nodes), locks(&nodes));
    warm(&ours).await;
    warm(&theirs).await;
    let ttl = ms(2_000);
    // Start from a lease that was extended. A stall can end one before that.
    let setup = Stopwatch::start();
    let guard = loop {
        let guard = held(&ours, ttl).await;
        let first = guard.valid_until();
        eventually(SOON, || guard.valid_until() > first || !guard.is_held()).await;
        if guard.is_held() {
            break guard;
        }
        assert!(setup.elapsed() < SOON, "it is never extended");
    };
    let watch = Stopwatch::start();
    nodes[0].stop();
    nodes[2].stop();
    let stopped = watch.elapsed();

    // The last moment at which the first holder believed.
    let lease = guard.lease().clone();
    let watched = tokio::spawn(async move {
        let mut believed = Duration::ZERO;
        loop {
            let now = watch.elapsed();
            if !lease.is_held() {
                return believed;
            }
            believed = now;
            tokio::time::sleep(ms(1)).await;
        }
    });
    let second = tokio::spawn(async move {
        let guard = theirs.acquire_timeout(NAME, LONG).await;
        (guard, watch.elapsed())
    });
    let reason = guard.lost().await;
    let told = watch.elapsed();
    assert_eq!(reason, LostReason::Expired);
    nodes[0].cont();
    nodes[2].cont();
    let believed = watched.await.expect("no panic");
    let (next, from) = second.await.expect("no panic");
    let next = next.expect("the nodes answer again");
    measured("B36", "last belief, told lost, next holder", (believed, told, from));
    assert!(believed < stopped + ttl, "believed for longer than the TTL: {believed:?}");
    assert!(believed < from, "two holders: {believed:?} and {from:?}");
    assert!(next.is_held() && next.token() > guard.token());
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
    assert!(signed(&nodes, &next) >= 2);
}

async fn b39_a_deleted_lock_ends_the_work_and_is_not_made_again() {
    let nodes = Cluster::start(3);
    let every = ms(300);
    let ours = builder(nodes.urls()).extend_interval(every).build().expect("a lock");
    warm(&ours).await;
    let stopped = Arc::new(AtomicBool::new(false));
    let mark = SetWhenDropped(Arc::clone(&stopped));
    let running = {
        let ours = ours.clone();
        tokio::spawn(async move {
            let work = move |_| async move {
                let _mark = mark;
                std::future::pending::<()>().await;
            };
            ours.run_timeout(NAME, SOON, work).await
        })
    };
    eventually(SOON, || nodes.pttl(NAME).iter().all(|left| *left > Some(0))).await;
    let watch = Stopwatch::start();
    // This blocks the only thread, so no extension can restore a key between the deletions.
    nodes.each(|node| node.ask::<()>(&["DEL", NAME]));
    let outcome = soon(running).await.expect("no panic");
    measured("B39", "from the deletion to the end of the work, extending every 300ms", watch.elapsed());
    assert!(matches!(outcome, Err(RunError::Lost { reason: LostReason::QuorumGone, .. })), "{outcome:?}");
    assert!(stopped.load(Ordering::Acquire), "the work goes on");
    while watch.elapsed() < ms(1_500) {
        assert!(!nodes.exists_anywhere(NAME), "the key was made again");
        tokio::time::sleep(ms(50)).await;
    }
}

struct SetWhenDropped(Arc<AtomicBool>);

impl Drop for SetWhenDropped {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

async fn b39_the_longest_hold_is_respected() {
    let site = Proxied::start(3);
    let clock = TestClock::start();
    let ours = site.builder().clock(clock.clone()).build().expect("a lock");
    warm(&ours).await;
    let (clock, begun, max_hold) = (&clock, clock.now(), LONG * 3 / 2);
    let work = |lease: Lease| async move {
        let first = lease.valid_until();
        clock.skip(LONG * 2 / 3);
        eventually(SOON, || lease.valid_until() > first).await;
        clock.skip((begun + max_hold).since(clock.now() + ms(200)));
        std::future::pending::<()>().await;
    };
    let outcome = soon(ours.lock(NAME).max_hold(max_hold).run(work)).await;
    let took = clock.now().since(begun);
    assert!(matches!(outcome, Err(RunError::Lost { reason: LostReason::MaxHold, .. })), "{outcome:?}");
    assert!(max_hold <= took + ms(2), "{took:?}");
    assert!(ours.drain(SOON).await && !site.nodes.exists_anywhere(NAME));
    no_more_extensions(&site.proxies, ms(300)).await;
}

/// The runtime's two workers are blocked for less than the extension interval, for more, and for more than
/// the TTL. Only the long form also saturates the CPU, which would disturb other tests.
async fn b40_a_busy_machine_makes_no_silent_gap() {
    let nodes = Cluster::start(3);
    let ours = locks(&nodes);
    warm(&ours).await;
    let done = Arc::new(AtomicBool::new(false));
    let _stop_spinning = SetWhenDropped(Arc::clone(&done));
    for _ in 0..soak(0, 8) {
        let done = Arc::clone(&done);
        std::thread::spawn(move || {
            while !done.load(Ordering::Relaxed) {
                std::hint::spin_loop();
            }
        });
    }
    let ttl = ms(1_000);
    let (mut losses, mut looks) = (0, 0);
    let mut guard = held(&ours, ttl).await;
    for span in [ttl / 5, ttl / 2, ttl * 3 / 2].repeat(soak(1, 20)) {
        let both = Arc::new(Barrier::new(2));
        let blockers = [Arc::clone(&both), both].map(|both| {
            tokio::spawn(async move {
                both.wait();
                std::thread::sleep(span);
            })
        });
        let (mut lost, mut over) = (false, false);
        while !over {
            over = blockers.iter().all(JoinHandle::is_finished);
            let keys = signed(&nodes, &guard);
            // Believed after the look, so believed during the look.
            if guard.is_held() {
                assert!(keys >= 2, "believes to hold the lock with {keys} keys: {guard:?}");
                looks += 1;
            } else {
                assert!(guard.lost_reason().is_some(), "a loss without a reason");
                lost = true;
            }
            // The runtime's timers need a worker.
            std::thread::sleep(ms(20));
        }
        assert!(lost || span < ttl, "a lease outlived its TTL without an extension");
        if lost {
            losses += 1;
            guard = held(&ours, ttl).await;
        }
    }
    measured("B40", "looks without a gap, losses announced", (looks, losses));
    assert!(looks > 0, "the lock was never held");
}

async fn b41_a_dropped_guard_stops_the_extensions() {
    let site = Proxied::start(3);
    let ours = site.builder().extend_interval(ms(100)).build().expect("a lock");
    warm(&ours).await;
    let guard = held(&ours, LONG).await;
    eventually(SOON, || site.proxies.iter().all(|proxy| extends(proxy) >= 2)).await;
    let lease = guard.lease().clone();
    drop(guard);
    assert_eq!(lease.lost_reason(), Some(LostReason::Released));
    eventually(SOON, || !site.nodes.exists_anywhere(NAME)).await;
    assert!(ours.drain(SOON).await);
    no_more_extensions(&site.proxies, ms(500)).await;
}

fn b41_a_runtime_that_ends_stops_the_extensions() {
    let site = Proxied::start(3);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let (guard, lease) = runtime.block_on(async {
        let ours = site.builder().extend_interval(ms(100)).build().expect("a lock");
        warm(&ours).await;
        let guard = held(&ours, ms(5_000)).await;
        let lease = guard.lease().clone();
        let first = guard.valid_until();
        eventually(SOON, || guard.valid_until() > first).await;
        (guard, lease)
    });
    let stop = lease.cancellation_token();
    assert!(lease.is_held() && !stop.is_cancelled());
    runtime.shutdown_timeout(SOON);
    // Nobody can extend or release any more: the lock counts as lost at once, and whoever waits is told.
    assert!(stop.is_cancelled());
    assert_eq!(lease.lost_reason(), Some(LostReason::Unattended));
    wait_until(SOON, || !site.nodes.exists_anywhere(NAME));
    drop(guard);
}

fn a_lease_tells_the_truth_while_its_runtime_is_blocked() {
    let nodes = Cluster::start(3);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let guard = locks(&nodes).lock(NAME).ttl(ms(1_500)).timeout(SOON).auto_extend(true).acquire().await;
        let guard = guard.expect("free");
        let stop = guard.cancellation_token();
        // The only thread of the runtime: no task runs, neither extends nor notices.
        wait_until(SOON, || !guard.is_held());
        assert_eq!(guard.remaining(), Duration::ZERO);
        assert!(stop.is_cancelled(), "who looks also tells the others");
    });
}

async fn a_lock_is_not_re_entrant() {
    let nodes = Cluster::start(3);
    let clock = TestClock::start();
    let ours = builder(nodes.urls()).clock(clock.clone()).build().expect("a lock");
    let guard = held(&ours, LONG).await;
    let end_the_wait = async {
        // A waiter subscribes after it has been refused.
        eventually(SOON, || listed(&nodes) > 0).await;
        clock.skip(SOON);
    };
    let (waited, ()) = tokio::join!(ours.acquire_timeout(NAME, SOON), end_the_wait);
    for again in [ours.try_acquire(NAME).await, waited] {
        assert!(matches!(again, Err(AcquireError::Contended { .. })), "{again:?}");
    }
    assert!(guard.is_held());
    guard.release().await;
}

async fn b42_a_task_that_panics_releases_its_lock() {
    let nodes = Cluster::start(3);
    let ours = locks(&nodes);
    let locks = ours.clone();
    let task = tokio::spawn(async move {
        let guard = held(&locks, LONG).await;
        assert!(!guard.is_held(), "on purpose: the holder panics");
    });
    assert!(task.await.expect_err("it panics").is_panic());
    eventually(SOON, || !nodes.exists_anywhere(NAME)).await;

    let locks = ours.clone();
    let task = tokio::spawn(async move {
        let work = |lease: Lease| async move { assert!(!lease.is_held(), "on purpose: the work panics") };
        locks.run_timeout(NAME, SOON, work).await
    });
    assert!(task.await.expect_err("it panics").is_panic());
    eventually(SOON, || !nodes.exists_anywhere(NAME)).await;
    assert!(ours.drain(SOON).await);
}

async fn b45_loss_of_all_nodes_is_told_once_and_crashes_nothing() {
    let site = Proxied::start(3);
    let ours = site.builder().node_timeout(LONG).build().expect("a lock");
    warm(&ours).await;
    let panics = library_panics();
    let ttl = ms(2_000);
    let guard = held(&ours, ttl).await;
    site.nodes.iter().for_each(|node| node.stop());
    let watch = Stopwatch::start();
    // Everybody who waits is told the same.
    let stop = guard.cancellation_token();
    let (first, second, ()) = tokio::join!(guard.lost(), guard.lease().lost(), stop.cancelled());
    assert_eq!((first, second), (LostReason::Expired, LostReason::Expired));
    let until = guard.valid_until();
    eventually(SOON, || watch.elapsed() >= ttl * 2).await;
    site.nodes.iter().for_each(|node| node.cont());
    site.all(Proxy::forget);
    tokio::time::sleep(ms(1_000)).await;
    // What the nodes say now is late: it neither revives the lease nor ends it once more.
    assert_eq!((guard.lost_reason(), guard.valid_until()), (Some(LostReason::Expired), until));
    assert_eq!(site.proxies.iter().map(extends).sum::<usize>(), 0, "a lost lock is extended");
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
    let next = ours.acquire_timeout(NAME, SOON).await.expect("the lock is free");
    assert_eq!(next.release().await.outcome, ReleaseOutcome::Released);
    assert_eq!(library_panics(), panics);
}

async fn b45c_ten_renewals_a_hold_and_none_after_its_end() {
    let nodes = diskless(3);
    let ours = builder(nodes.urls()).extend_interval(ms(10)).build().expect("a lock");
    warm(&ours).await;
    let panics = library_panics();
    let mut leases = Vec::new();
    let wanted = soak(150, 2_000);
    for i in 0..wanted {
        let acquiring = ours.lock(NAME).ttl(ms(60)).auto_extend(true).timeout(SOON);
        let Ok(guard) = acquiring.acquire().await else { continue };
        tokio::time::sleep(ms(fastrand::u64(0..25))).await;
        let lease = guard.lease().clone();
        if i % 2 == 0 {
            drop(guard);
        } else {
            guard.release().await;
        }
        let reason = lease.lost_reason();
        assert!(matches!(reason, Some(LostReason::Released | LostReason::Expired)), "{reason:?}");
        leases.push((lease, reason));
    }
    assert!(ours.drain(SOON).await);
    let released = leases.iter().filter(|(_, reason)| *reason == Some(LostReason::Released)).count();
    measured("B45c", "holds, of these ended by their release", (leases.len(), released));
    assert!(released > 0, "no hold of 60 ms ever lasted until its release");
    // What was released stays released: no late renewal and no late loss.
    assert!(leases.iter().all(|(lease, reason)| lease.lost_reason() == *reason));
    assert_eq!(library_panics(), panics);
    // A drain waits for a slow node no longer than the TTL.
    keys_expired(&ours, &nodes).await;
}
