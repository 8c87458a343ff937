//! Runs with a fixed schedule of faults.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::lock::{LostReason, Mode};
use redfence_proto::mutant::Mutants;
use redfence_proto::{Drift, Timestamp};

use crate::harness::{Harness, SECOND};
use crate::world::pause::PausePoint;
use crate::world::worker::{Job, LockSettings, MAX_REJOIN_WAIT};
use crate::world::{Host, NodeLists, World, WorldConfig};

pub(crate) fn world_config(workers: usize, ttl: u64, node_timeout: u64) -> WorldConfig {
    let (ttl, node_timeout) = (Duration::from_millis(ttl), Duration::from_millis(node_timeout));
    let mutants = Mutants::NONE;
    let lock = LockSettings {
        mode: Mode::Fenced,
        ttl,
        node_timeout,
        drift: Drift::default(),
        max_rejoin_wait: MAX_REJOIN_WAIT,
        auto_join: true,
        mutants,
    };
    let (tick, latency) = (Duration::from_millis(1), Duration::from_millis(4));
    WorldConfig {
        seed: 7,
        nodes: 3,
        workers,
        lock,
        tick,
        latency,
        latency_curve: 5.0,
        node_lists: NodeLists::Same,
        executes_lua: false,
    }
}

/// Attempts with a short TTL end before a connection counts as dead. If that also cancelled the only request
/// that could detect it, the client would keep the dead connection for ever.
#[test]
fn a_dead_connection_is_detected_even_by_short_attempts() {
    let won = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&won);
    let job: Job = Arc::new(move |worker| {
        let won = Arc::clone(&counter);
        Box::pin(async move {
            loop {
                if let Ok(guard) = worker.locks.try_acquire("r").await {
                    won.fetch_add(1, Ordering::Relaxed);
                    guard.release().await;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
    });
    let mut world = World::new(world_config(1, 150, 60), &job);
    let (worker, nodes) = (Host::Worker(0), [Host::Node(0), Host::Node(1)]);
    assert!(world.run_until(Duration::from_secs(5), |_| won.load(Ordering::Relaxed) > 3));
    nodes.iter().for_each(|node| world.partition(worker, *node));
    world.run_until(Duration::from_millis(300), |_| false);
    nodes.iter().for_each(|node| world.repair(worker, *node));
    let before = won.load(Ordering::Relaxed);
    assert!(world.run_until(Duration::from_secs(5), |_| won.load(Ordering::Relaxed) > before), "{before}");
}

/// Scenario S10: a holder is paused between its lease check and its write, for longer than the TTL. The fence
/// rejects the write. Without a fence it is accepted, and overwrites the other worker's update.
#[test]
fn a_holder_stopped_before_its_write_is_fenced_off() {
    for (fenced, expected) in [(true, 2), (false, 1)] {
        let done = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&done);
        let job: Job = Arc::new(move |mut worker| {
            let done = Arc::clone(&log);
            Box::pin(async move {
                let Host::Worker(index) = worker.host else { return };
                // The second worker starts while the first holds the lock.
                tokio::time::sleep(Duration::from_millis(100 * u64::from(index))).await;
                for attempt in 0.. {
                    let wait = Duration::from_secs(5);
                    let Ok(guard) = worker.locks.acquire_timeout("r", wait).await else { continue };
                    if index == 0 && attempt == 0 {
                        let switch = worker.clock.switch.clone();
                        let pause = switch.clone();
                        switch.on_point(PausePoint::BeforeWrite, move || pause.pause(1_000_000));
                    }
                    let fence = fenced.then_some(&guard);
                    if worker.increment("r", fence, Duration::from_millis(1), index.into()).await {
                        done.lock().expect("no panic").push(index);
                        return;
                    }
                }
            })
        });
        let mut world = World::new(world_config(2, 300, 60), &job);
        let both = |_: &mut World| done.lock().expect("no panic").len() == 2;
        assert!(world.run_until(Duration::from_secs(10), both));
        assert_eq!(world.store.total(), expected, "fenced: {fenced}");
    }
}

/// Two nodes reply to a probe that they have no vote. Another client then bootstraps and uses the cluster,
/// and only then does the third node reply, as a voter. All nodes are healthy, so the acquisition must
/// succeed.
#[test]
fn a_probe_that_overlaps_another_clients_bootstrap_is_harmless() {
    let done = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&done);
    let job: Job = Arc::new(move |worker| {
        let done = Arc::clone(&log);
        Box::pin(async move {
            let Host::Worker(index) = worker.host else { return };
            tokio::time::sleep(Duration::from_millis(if index == 0 { 100 } else { 0 })).await;
            let acquired = worker.locks.try_acquire(&format!("resource {index}")).await;
            let acquired = acquired.map(drop).map_err(|error| error.to_string());
            done.lock().expect("no panic").push((index, acquired));
        })
    });
    let mut world = World::new(world_config(2, 5000, 2000), &job);
    world.hold(Host::Worker(1), Host::Node(2));
    let reports = || done.lock().expect("no panic").clone();
    assert!(world.run_until(Duration::from_secs(1), |_| reports().len() == 1));
    assert_eq!(reports(), [(0, Ok(()))]);
    world.repair(Host::Worker(1), Host::Node(2));
    assert!(world.run_until(Duration::from_secs(5), |_| reports().len() == 2));
    assert_eq!(reports()[1], (1, Ok(())));
}

/// Another client breaks and acquires the lock. The holder's next automatic extension detects the loss, long
/// before its validity ends.
#[test]
fn the_next_extension_detects_that_another_client_took_the_lock() {
    let reported = Arc::new(Mutex::new(None));
    let log = Arc::clone(&reported);
    let job: Job = Arc::new(move |worker| {
        let reported = Arc::clone(&log);
        Box::pin(async move {
            if worker.host == Host::Worker(0) {
                let request = worker.locks.lock("r").auto_extend(true);
                let guard = request.acquire().await.expect("free");
                let reason = guard.lost().await;
                *reported.lock().expect("no panic") = Some((reason, worker.clock.now()));
            } else {
                tokio::time::sleep(Duration::from_millis(500)).await;
                worker.locks.admin().break_lock("r", "for a test").await.expect("a name");
                let guard = worker.locks.acquire("r").await.expect("free again");
                tokio::time::sleep(Duration::from_secs(30)).await;
                drop(guard);
            }
        })
    });
    let mut world = World::new(world_config(2, 6_000, 500), &job);
    assert!(world.run_until(Duration::from_secs(10), |_| reported.lock().expect("no panic").is_some()));
    let (reason, at) = reported.lock().expect("no panic").expect("it was told");
    assert_eq!(reason, LostReason::QuorumGone);
    // The extension is due a third of the validity after the acquisition.
    assert!(at < Timestamp::from_millis(4_000), "{at:?}");
}

/// The first request after an idle period is resent on a new connection if it gets no reply. The node may
/// have executed the first copy even if the second fails, so the release must be retried until the node
/// replies.
#[test]
fn a_grant_whose_repetition_is_refused_is_still_released() {
    let mut harness = Harness::new(3, 1);
    let client = harness.client(|builder| builder);
    harness.warm_up(&client, SECOND);
    harness.run_for(SECOND * 5);
    harness.world.partition_one_way(Host::Node(0), client.host);
    let guard = harness.call(&client, async |caller| caller.locks.lock("r").ttl(SECOND * 30).acquire().await);
    harness.world.refuse(client.host, 0, true);
    harness.run_for(SECOND);
    harness.call(&client, async |_| guard.expect("a quorum").release().await);
    harness.run_for(SECOND / 2);
    assert!(harness.world.key(0, "r").is_some(), "the node executed the first try");

    harness.world.repair(client.host, Host::Node(0));
    harness.world.refuse(client.host, 0, false);
    assert!(
        harness.world.run_until(SECOND * 5, |world| world.key(0, "r").is_none()),
        "the key is left behind"
    );
    harness.assert_safe();
}

#[test]
#[should_panic(expected = "worker-0 does not come to rest")]
fn a_task_that_spins_without_logging_fails_the_run() {
    let mut harness = Harness::new(3, 1);
    let client = harness.client(|builder| builder);
    harness.call(&client, async |caller| {
        // The loop is bounded so that this test fails, and does not hang, if nothing stops it.
        for _ in 0..1_000_000 {
            caller.clock.now();
        }
    });
}
