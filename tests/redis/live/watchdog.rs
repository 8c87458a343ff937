//! Automatic extension survives errors, and stops when the hold ends (field reports, section C). Rules R7,
//! R11 of `proto/safety.md`.

use std::assert_matches;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::lock::error::AcquireError;
use redfence::lock::{LostReason, ReleaseOutcome, RunError};
use redfence::{DistributedLock, Lease, LockGuard};
use tokio::task::JoinHandle;

use crate::live::checker::{count_extensions, library_panics, nodes_holding};
use crate::live::clock::TestClock;
use crate::live::setup::{
    LONG_TTL, NAME, ProxiedNodes, bootstrap, builder, diskless, locks, ms, print_measurement,
    wait_for_all_nodes, wait_for_key_expiry, wait_list_entries, warm_up, within_deadline,
};
use crate::live::support::{
    Cluster, DEADLINE, Deadline, Proxy, Restart, SHORT_DEADLINE, Stopwatch, eventually, live, soak,
    wait_until,
};

fn time_limit() -> Duration {
    soak(ms(180_000), ms(900_000))
}

/// Acquires [`NAME`] with automatic extension.
async fn hold_with_auto_extend(locks: &DistributedLock, ttl: Duration) -> LockGuard {
    locks
        .lock(NAME)
        .ttl(ttl)
        .timeout(SHORT_DEADLINE)
        .auto_extend(true)
        .acquire()
        .await
        .expect("the lock is free")
}

#[live(multi_thread, within = time_limit())]
async fn b32_extension_survives_killed_connections_a_restart_and_a_pause() {
    let nodes = Cluster::start(3);
    let client = builder(nodes.urls()).extend_interval(ms(300)).build().expect("a lock");
    warm_up(&client).await;
    for _ in 0..soak(2, 10) {
        let guard = hold_with_auto_extend(&client, LONG_TTL).await;
        for _ in 0..5 {
            // Kill the client's connections. SKIPME spares the one that sends this command.
            nodes.each(|node| node.ask::<()>(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]));
            nodes.each(|node| node.ask::<()>(&["CLIENT", "KILL", "TYPE", "pubsub"]));
            tokio::time::sleep(ms(200)).await;
        }
        tokio::task::block_in_place(|| nodes[1].restart(Restart::KeepData));
        nodes.each(|node| node.ask::<()>(&["CLIENT", "PAUSE", "800", "ALL"]));
        // This blocks until the pause ends. Of the next extensions, only the first can predate the faults.
        assert!(nodes_holding(&nodes, &guard) >= 2);
        for _ in 0..3 {
            let valid_until = guard.valid_until();
            eventually(SHORT_DEADLINE, || guard.valid_until() > valid_until).await;
            assert!(guard.is_held(), "{guard:?}");
        }
        assert!(nodes_holding(&nodes, &guard) >= 2);
        assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    }
}

/// As `LockBuilder::extend_interval` documents, silent connections are replaced after max(2 x node_timeout,
/// 1 s), and the next extension succeeds.
#[live(multi_thread, within = time_limit())]
async fn b32_a_lease_survives_the_loss_of_one_round_of_extensions() {
    let proxied = ProxiedNodes::start(3);
    bootstrap(&proxied.nodes).await;
    let clock = TestClock::start();
    let (ttl, node_timeout, interval) = (LONG_TTL, ms(500), ms(1_000));
    let client = proxied
        .builder()
        .node_timeout(node_timeout)
        .extend_interval(interval)
        .clock(clock.clone())
        .build()
        .expect("a lock");
    warm_up(&client).await;
    let guard = hold_with_auto_extend(&client, ttl).await;
    let first = guard.valid_until();
    eventually(SHORT_DEADLINE, || guard.valid_until() > first).await;
    proxied.each_proxy(Proxy::forget);
    proxied.each_proxy(Proxy::drop_replies);
    eventually(SHORT_DEADLINE, || {
        proxied.proxies.iter().filter(|proxy| count_extensions(proxy) > 0).count() >= 2
    })
    .await;
    let stopwatch = Stopwatch::start();
    tokio::time::sleep(ms(1_200)).await;
    let stalled_until = guard.valid_until();
    proxied.each_proxy(Proxy::pass);
    eventually(SHORT_DEADLINE, || guard.valid_until() > stalled_until).await;
    print_measurement("B32", "from a swallowed extension to the next that counts", stopwatch.elapsed());
    assert!(guard.is_held(), "{guard:?}");
    assert_eq!(clock.paused(guard.release()).await.outcome, ReleaseOutcome::Released);
}

#[live(multi_thread, within = time_limit())]
async fn b33_cancelled_acquires_leave_no_key_and_no_extension() {
    let proxied = ProxiedNodes::start(3);
    let client = proxied.builder().extend_interval(ms(20)).build().expect("a lock");
    warm_up(&client).await;
    let (mut cancelled, mut won) = (0, 0);
    for round in 0..soak(100, 300) {
        // Some attempts are cancelled however fast the nodes are.
        proxied.each_proxy(if round % 10 == 0 { Proxy::hold_replies } else { Proxy::pass });
        let acquiring = client.lock(NAME).auto_extend(true).timeout(SHORT_DEADLINE).acquire();
        match tokio::time::timeout(ms(fastrand::u64(0..20)), acquiring).await {
            Err(_) => cancelled += 1,
            Ok(guard) => {
                won += 1;
                drop(guard.expect("nobody else wants it"));
            }
        }
    }
    print_measurement("B33", "cancelled and won", (cancelled, won));
    assert!(cancelled > 0);
    assert!(client.drain(DEADLINE).await, "something was left to do");
    wait_for_all_nodes(&client).await;
    assert!(!proxied.nodes.exists_anywhere(NAME), "{:?}", proxied.nodes.pttl(NAME));
    assert_no_extensions(&proxied.proxies, ms(500)).await;
    assert!(!proxied.nodes.exists_anywhere(NAME));
}

async fn assert_no_extensions(proxies: &[Proxy], period: Duration) {
    proxies.iter().for_each(Proxy::forget);
    tokio::time::sleep(period).await;
    assert_eq!(proxies.iter().map(count_extensions).sum::<usize>(), 0, "an extension went out after the end");
}

#[live(multi_thread, within = time_limit())]
async fn b36_a_loss_is_reported_before_a_second_holder_can_acquire() {
    let nodes = Cluster::start(3);
    let (client, rival) = (locks(&nodes), locks(&nodes));
    warm_up(&client).await;
    warm_up(&rival).await;
    let ttl = ms(2_000);
    // Start from a lease that was extended. A stall can end one before that.
    let deadline = Deadline::after(SHORT_DEADLINE);
    let guard = loop {
        let guard = hold_with_auto_extend(&client, ttl).await;
        let first = guard.valid_until();
        eventually(SHORT_DEADLINE, || guard.valid_until() > first || !guard.is_held()).await;
        if guard.is_held() {
            break guard;
        }
        deadline.check("it is never extended");
    };
    let stopwatch = Stopwatch::start();
    nodes[0].stop();
    nodes[2].stop();
    let stopped = stopwatch.elapsed();

    // Record the last moment at which the first holder considered its lease valid.
    let lease = guard.lease().clone();
    let observer = tokio::spawn(async move {
        let mut last_valid = Duration::ZERO;
        loop {
            let now = stopwatch.elapsed();
            if !lease.is_held() {
                return last_valid;
            }
            last_valid = now;
            tokio::time::sleep(ms(1)).await;
        }
    });
    let second = tokio::spawn(async move {
        let guard = rival.acquire_timeout(NAME, DEADLINE).await;
        (guard, stopwatch.elapsed())
    });
    let reason = guard.lost().await;
    let reported_at = stopwatch.elapsed();
    assert_eq!(reason, LostReason::Expired);
    nodes[0].cont();
    nodes[2].cont();
    let last_valid = observer.await.expect("no panic");
    let (next, acquired_at) = second.await.expect("no panic");
    let next = next.expect("the nodes answer again");
    print_measurement("B36", "last belief, told lost, next holder", (last_valid, reported_at, acquired_at));
    assert!(last_valid < stopped + ttl, "believed for longer than the TTL: {last_valid:?}");
    assert!(last_valid < acquired_at, "two holders: {last_valid:?} and {acquired_at:?}");
    assert!(next.is_held() && next.token() > guard.token());
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
    assert!(nodes_holding(&nodes, &next) >= 2);
}

#[live(within = time_limit())]
async fn b39_a_deleted_lock_ends_the_work_and_is_not_recreated() {
    let nodes = Cluster::start(3);
    let interval = ms(300);
    let client = builder(nodes.urls()).extend_interval(interval).build().expect("a lock");
    warm_up(&client).await;
    let stopped = Arc::new(AtomicBool::new(false));
    let drop_flag = SetWhenDropped(Arc::clone(&stopped));
    let running = {
        let client = client.clone();
        tokio::spawn(async move {
            let work = move |_| async move {
                let _drop_flag = drop_flag;
                std::future::pending::<()>().await;
            };
            client.run_timeout(NAME, SHORT_DEADLINE, work).await
        })
    };
    eventually(SHORT_DEADLINE, || nodes.pttl(NAME).iter().all(|remaining_ms| *remaining_ms > Some(0))).await;
    let stopwatch = Stopwatch::start();
    // This blocks the only thread, so no extension can restore a key between the deletions.
    nodes.each(|node| node.ask::<()>(&["DEL", NAME]));
    let outcome = within_deadline(running).await.expect("no panic");
    print_measurement(
        "B39",
        "from the deletion to the end of the work, extending every 300ms",
        stopwatch.elapsed(),
    );
    assert_matches!(outcome, Err(RunError::Lost { reason: LostReason::QuorumGone, .. }));
    assert!(stopped.load(Ordering::Acquire), "the work goes on");
    while stopwatch.elapsed() < ms(1_500) {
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

#[live(within = time_limit())]
async fn b39_max_hold_is_respected() {
    let proxied = ProxiedNodes::start(3);
    let clock = TestClock::start();
    let client = proxied.builder().clock(clock.clone()).build().expect("a lock");
    warm_up(&client).await;
    let (clock, started, max_hold) = (&clock, clock.now(), LONG_TTL * 3 / 2);
    let work = |lease: Lease| async move {
        let first = lease.valid_until();
        clock.skip(LONG_TTL * 2 / 3);
        eventually(SHORT_DEADLINE, || lease.valid_until() > first).await;
        clock.skip((started + max_hold).since(clock.now() + ms(200)));
        std::future::pending::<()>().await;
    };
    let outcome = within_deadline(client.lock(NAME).max_hold(max_hold).run(work)).await;
    let elapsed = clock.now().since(started);
    assert_matches!(outcome, Err(RunError::Lost { reason: LostReason::MaxHold, .. }));
    assert!(max_hold <= elapsed + ms(2), "{elapsed:?}");
    assert!(client.drain(SHORT_DEADLINE).await && !proxied.nodes.exists_anywhere(NAME));
    assert_no_extensions(&proxied.proxies, ms(300)).await;
}

/// The runtime's two workers are blocked for less than the extension interval, for more, and for more than
/// the TTL. Only the long form also saturates the CPU, which would disturb other tests.
#[live(multi_thread, within = time_limit())]
async fn b40_a_busy_machine_never_loses_a_lease_unnoticed() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    warm_up(&client).await;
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
    let (mut losses, mut checks) = (0, 0);
    let mut guard = hold_with_auto_extend(&client, ttl).await;
    for duration in [ttl / 5, ttl / 2, ttl * 3 / 2].repeat(soak(1, 20)) {
        let barrier = Arc::new(Barrier::new(2));
        let blockers = [Arc::clone(&barrier), barrier].map(|barrier| {
            tokio::spawn(async move {
                barrier.wait();
                std::thread::sleep(duration);
            })
        });
        let (mut lost, mut finished) = (false, false);
        while !finished {
            finished = blockers.iter().all(JoinHandle::is_finished);
            let keys = nodes_holding(&nodes, &guard);
            // A lease that is valid after the keys were read was also valid while they were read.
            if guard.is_held() {
                assert!(keys >= 2, "believes to hold the lock with {keys} keys: {guard:?}");
                checks += 1;
            } else {
                assert!(guard.lost_reason().is_some(), "a loss without a reason");
                lost = true;
            }
            // Sleep on the thread, because Tokio's timers need a free worker.
            std::thread::sleep(ms(20));
        }
        assert!(lost || duration < ttl, "a lease outlived its TTL without an extension");
        if lost {
            losses += 1;
            guard = hold_with_auto_extend(&client, ttl).await;
        }
    }
    print_measurement("B40", "looks without a gap, losses announced", (checks, losses));
    assert!(checks > 0, "the lock was never held");
}

#[live(within = time_limit())]
async fn b41_a_dropped_guard_stops_the_extensions() {
    let proxied = ProxiedNodes::start(3);
    let client = proxied.builder().extend_interval(ms(100)).build().expect("a lock");
    warm_up(&client).await;
    let guard = hold_with_auto_extend(&client, LONG_TTL).await;
    eventually(SHORT_DEADLINE, || proxied.proxies.iter().all(|proxy| count_extensions(proxy) >= 2)).await;
    let lease = guard.lease().clone();
    drop(guard);
    assert_eq!(lease.lost_reason(), Some(LostReason::Released));
    eventually(SHORT_DEADLINE, || !proxied.nodes.exists_anywhere(NAME)).await;
    assert!(client.drain(SHORT_DEADLINE).await);
    assert_no_extensions(&proxied.proxies, ms(500)).await;
}

#[live(within = time_limit())]
fn b41_a_runtime_that_ends_stops_the_extensions() {
    let proxied = ProxiedNodes::start(3);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let (guard, lease) = runtime.block_on(async {
        let client = proxied.builder().extend_interval(ms(100)).build().expect("a lock");
        warm_up(&client).await;
        let guard = hold_with_auto_extend(&client, ms(5_000)).await;
        let lease = guard.lease().clone();
        let first = guard.valid_until();
        eventually(SHORT_DEADLINE, || guard.valid_until() > first).await;
        (guard, lease)
    });
    let cancellation = lease.cancellation_token();
    assert!(lease.is_held() && !cancellation.is_cancelled());
    runtime.shutdown_timeout(SHORT_DEADLINE);
    // No task can extend or release the lease now, so it is lost at once and its cancellation token fires.
    assert!(cancellation.is_cancelled());
    assert_eq!(lease.lost_reason(), Some(LostReason::Unattended));
    wait_until(SHORT_DEADLINE, || !proxied.nodes.exists_anywhere(NAME));
    drop(guard);
}

#[live(within = time_limit())]
fn a_lease_expires_while_its_runtime_is_blocked() {
    let nodes = Cluster::start(3);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let guard =
            locks(&nodes).lock(NAME).ttl(ms(1_500)).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await;
        let guard = guard.expect("free");
        let cancellation = guard.cancellation_token();
        // This blocks the runtime's only thread, so no task extends the lease or notices its expiry.
        wait_until(SHORT_DEADLINE, || !guard.is_held());
        assert_eq!(guard.remaining(), Duration::ZERO);
        assert!(cancellation.is_cancelled(), "a check that finds the expiry must cancel the token");
    });
}

#[live(within = time_limit())]
async fn a_lock_is_not_re_entrant() {
    let nodes = Cluster::start(3);
    let clock = TestClock::start();
    let client = builder(nodes.urls()).clock(clock.clone()).build().expect("a lock");
    let guard = hold_with_auto_extend(&client, LONG_TTL).await;
    let end_the_wait = async {
        // A waiter subscribes after it has been refused.
        eventually(SHORT_DEADLINE, || wait_list_entries(&nodes) > 0).await;
        clock.skip(SHORT_DEADLINE);
    };
    let (waited, ()) = tokio::join!(client.acquire_timeout(NAME, SHORT_DEADLINE), end_the_wait);
    for again in [client.try_acquire(NAME).await, waited] {
        assert_matches!(again, Err(AcquireError::Contended { .. }));
    }
    assert!(guard.is_held());
    guard.release().await;
}

#[live(within = time_limit())]
async fn b42_a_task_that_panics_releases_its_lock() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    let locks = client.clone();
    let task = tokio::spawn(async move {
        let guard = hold_with_auto_extend(&locks, LONG_TTL).await;
        assert!(!guard.is_held(), "on purpose: the holder panics");
    });
    assert!(task.await.expect_err("it panics").is_panic());
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME)).await;

    let locks = client.clone();
    let task = tokio::spawn(async move {
        let work = |lease: Lease| async move { assert!(!lease.is_held(), "on purpose: the work panics") };
        locks.run_timeout(NAME, SHORT_DEADLINE, work).await
    });
    assert!(task.await.expect_err("it panics").is_panic());
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME)).await;
    assert!(client.drain(SHORT_DEADLINE).await);
}

#[live(multi_thread, within = time_limit())]
async fn b45_the_loss_of_all_nodes_is_reported_once_without_a_panic() {
    let proxied = ProxiedNodes::start(3);
    let client = proxied.builder().node_timeout(DEADLINE).build().expect("a lock");
    warm_up(&client).await;
    let panics = library_panics();
    let ttl = ms(2_000);
    let guard = hold_with_auto_extend(&client, ttl).await;
    proxied.nodes.iter().for_each(|node| node.stop());
    let stopwatch = Stopwatch::start();
    // Every way of waiting for the loss reports it, with the same reason.
    let cancellation = guard.cancellation_token();
    let (first, second, ()) = tokio::join!(guard.lost(), guard.lease().lost(), cancellation.cancelled());
    assert_eq!((first, second), (LostReason::Expired, LostReason::Expired));
    let valid_until = guard.valid_until();
    eventually(SHORT_DEADLINE, || stopwatch.elapsed() >= ttl * 2).await;
    proxied.nodes.iter().for_each(|node| node.cont());
    proxied.each_proxy(Proxy::forget);
    tokio::time::sleep(ms(1_000)).await;
    // The nodes' late replies neither revive the lease nor end it a second time.
    assert_eq!((guard.lost_reason(), guard.valid_until()), (Some(LostReason::Expired), valid_until));
    assert_eq!(proxied.proxies.iter().map(count_extensions).sum::<usize>(), 0, "a lost lock is extended");
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
    let next = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    assert_eq!(next.release().await.outcome, ReleaseOutcome::Released);
    assert_eq!(library_panics(), panics);
}

#[live(multi_thread, within = time_limit())]
async fn b45c_frequent_renewals_stop_when_the_hold_ends() {
    let nodes = diskless(3);
    let client = builder(nodes.urls()).extend_interval(ms(10)).build().expect("a lock");
    warm_up(&client).await;
    let panics = library_panics();
    let mut leases = Vec::new();
    let hold_count = soak(150, 2_000);
    for i in 0..hold_count {
        let acquiring = client.lock(NAME).ttl(ms(60)).auto_extend(true).timeout(SHORT_DEADLINE);
        let Ok(guard) = acquiring.acquire().await else { continue };
        tokio::time::sleep(ms(fastrand::u64(0..25))).await;
        let lease = guard.lease().clone();
        if i % 2 == 0 {
            drop(guard);
        } else {
            guard.release().await;
        }
        let reason = lease.lost_reason();
        assert_matches!(reason, Some(LostReason::Released | LostReason::Expired));
        leases.push((lease, reason));
    }
    assert!(client.drain(SHORT_DEADLINE).await);
    let released = leases.iter().filter(|(_, reason)| *reason == Some(LostReason::Released)).count();
    print_measurement("B45c", "holds, of these ended by their release", (leases.len(), released));
    assert!(released > 0, "no hold of 60 ms ever lasted until its release");
    // No late renewal or loss has changed the reason for which a lease ended.
    assert!(leases.iter().all(|(lease, reason)| lease.lost_reason() == *reason));
    assert_eq!(library_panics(), panics);
    // A drain waits for a slow node no longer than the TTL.
    wait_for_key_expiry(&client, &nodes).await;
}
