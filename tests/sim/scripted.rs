//! Runs that are written, not drawn: one world, one story.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::lock::{LostReason, Mode};
use redfence_proto::mutant::Mutants;
use redfence_proto::{Drift, Timestamp};

use crate::stage::{SECOND, Stage};
use crate::world::pause::Point;
use crate::world::worker::{CAP, Job, LockSettings};
use crate::world::{Host, Lists, Shape, World};

pub(crate) fn shape(workers: usize, ttl: u64, node_timeout: u64) -> Shape {
    let (ttl, node_timeout) = (Duration::from_millis(ttl), Duration::from_millis(node_timeout));
    let mutants = Mutants::NONE;
    let lock = LockSettings {
        mode: Mode::Fenced,
        ttl,
        node_timeout,
        drift: Drift::default(),
        cap: CAP,
        auto_join: true,
        mutants,
    };
    let (tick, latency) = (Duration::from_millis(1), Duration::from_millis(4));
    Shape { seed: 7, nodes: 3, workers, lock, tick, latency, latency_curve: 5.0, lists: Lists::Same }
}

/// Found by the swarm (`no progress`): attempts with a short TTL end before a connection counts as
/// dead, and took the only request that could tell with them. The dead connection was kept for
/// ever.
#[test]
fn a_dead_connection_is_found_also_by_attempts_that_end_sooner() {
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
    let mut world = World::new(shape(1, 150, 60), &job);
    let (worker, nodes) = (Host::Worker(0), [Host::Node(0), Host::Node(1)]);
    assert!(world.run_until(Duration::from_secs(5), |_| won.load(Ordering::Relaxed) > 3));
    nodes.iter().for_each(|node| world.cut(worker, *node));
    world.run_until(Duration::from_millis(300), |_| false);
    nodes.iter().for_each(|node| world.mend(worker, *node));
    let before = won.load(Ordering::Relaxed);
    assert!(world.run_until(Duration::from_secs(5), |_| won.load(Ordering::Relaxed) > before), "{before}");
}

/// Scenario S10: a holder is stopped between its look at the lease and its write, for longer than
/// the lease. The fence refuses the write; without one it is accepted, and the other's update is
/// gone.
#[test]
fn a_holder_stopped_before_its_write_is_fenced_off() {
    for (fenced, expected) in [(true, 2), (false, 1)] {
        let done = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&done);
        let job: Job = Arc::new(move |mut worker| {
            let done = Arc::clone(&log);
            Box::pin(async move {
                let Host::Worker(index) = worker.host else { return };
                // The second one comes when the first one holds the lock.
                tokio::time::sleep(Duration::from_millis(100 * u64::from(index))).await;
                for try_ in 0.. {
                    let wait = Duration::from_secs(5);
                    let Ok(guard) = worker.locks.acquire_timeout("r", wait).await else { continue };
                    if index == 0 && try_ == 0 {
                        let switch = worker.clock.switch.clone();
                        let pause = switch.clone();
                        switch.on_point(Point::BeforeWrite, move || pause.pause(1_000_000));
                    }
                    let shown = fenced.then_some(&guard);
                    if worker.add_one("r", shown, Duration::from_millis(1), index.into()).await {
                        done.lock().expect("no panic").push(index);
                        return;
                    }
                }
            })
        });
        let mut world = World::new(shape(2, 300, 60), &job);
        let both = |_: &mut World| done.lock().expect("no panic").len() == 2;
        assert!(world.run_until(Duration::from_secs(10), both));
        assert_eq!(world.store.total(), expected, "fenced: {fenced}");
    }
}

/// Two nodes say that they are empty, then everything is started and used by another client, and
/// only then the third one answers: it is in use. That is no reason to fail, all nodes are well.
#[test]
fn a_look_that_another_first_start_has_overtaken_does_no_harm() {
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
    let mut world = World::new(shape(2, 5000, 2000), &job);
    world.hold(Host::Worker(1), Host::Node(2));
    let reports = || done.lock().expect("no panic").clone();
    assert!(world.run_until(Duration::from_secs(1), |_| reports().len() == 1));
    assert_eq!(reports(), [(0, Ok(()))]);
    world.mend(Host::Worker(1), Host::Node(2));
    assert!(world.run_until(Duration::from_secs(5), |_| reports().len() == 2));
    assert_eq!(reports()[1], (1, Ok(())));
}

/// Somebody breaks the lock and takes it, while its holder goes on extending: the holder's next
/// extension finds that out, long before its validity ends.
#[test]
fn a_holder_whose_keys_another_has_is_told_by_its_next_extension() {
    let told = Arc::new(Mutex::new(None));
    let log = Arc::clone(&told);
    let job: Job = Arc::new(move |worker| {
        let told = Arc::clone(&log);
        Box::pin(async move {
            if worker.host == Host::Worker(0) {
                let request = worker.locks.lock("r").auto_extend(true);
                let guard = request.acquire().await.expect("free");
                let reason = guard.lost().await;
                *told.lock().expect("no panic") = Some((reason, worker.clock.now()));
            } else {
                tokio::time::sleep(Duration::from_millis(500)).await;
                worker.locks.break_lock("r", "for a test").await.expect("a name");
                let guard = worker.locks.acquire("r").await.expect("free again");
                tokio::time::sleep(Duration::from_secs(30)).await;
                drop(guard);
            }
        })
    });
    let mut world = World::new(shape(2, 6_000, 500), &job);
    assert!(world.run_until(Duration::from_secs(10), |_| told.lock().expect("no panic").is_some()));
    let (reason, at) = told.lock().expect("no panic").expect("it was told");
    assert_eq!(reason, LostReason::QuorumGone);
    // A third of the validity after the acquisition, which took a moment itself.
    assert!(at < Timestamp::from_millis(4_000), "{at:?}");
}

/// The first request after an idle period is repeated on a new connection if it gets no answer. That the
/// repetition fails says nothing of the first try, so the release must go on until the node answers.
#[test]
fn a_grant_whose_repetition_is_refused_is_still_released() {
    let mut stage = Stage::new(3, 1);
    let client = stage.client(|builder| builder);
    stage.warm(&client, SECOND);
    stage.pass(SECOND * 5);
    stage.world.cut_one_way(Host::Node(0), client.host);
    let guard = stage.call(&client, async |caller| caller.locks.lock("r").ttl(SECOND * 30).acquire().await);
    stage.world.refuse(client.host, 0, true);
    stage.pass(SECOND);
    stage.call(&client, async |_| guard.expect("a quorum").release().await);
    stage.pass(SECOND / 2);
    assert!(stage.world.key(0, "r").is_some(), "the node executed the first try");

    stage.world.mend(client.host, Host::Node(0));
    stage.world.refuse(client.host, 0, false);
    assert!(stage.world.run_until(SECOND * 5, |world| world.key(0, "r").is_none()), "the key is left behind");
    stage.assert_safe();
}
