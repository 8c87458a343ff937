//! Holders and waiters while a cluster loses its leader or is partitioned.

use std::assert_matches;

use redfence::lock::LostReason;
use redfence::lock::error::ExtendError;
use redfence::memory::{InProcessStore, SharedMemory, Strategy};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::backends::service::ServiceKind::{self, Etcd, ZooKeeper};
use crate::backends::service::{NAME, Service, TTL, acquire, ms, print_measurement, release, token};
use crate::backends::support::{DEADLINE, EtcdCluster, SHORT_DEADLINE, Stopwatch, eventually, live};

#[live(multi_thread, on = [Etcd, ZooKeeper])]
#[ignore = "long"]
async fn a_holder_and_its_waiters_outlive_the_leader(kind: ServiceKind) {
    let service = Service::start(kind, 3);
    let (leader, addresses) = (service.leader(), service.addresses());
    // Two waiters know one follower each. The other clients know all members, and on etcd ask the leader.
    let followers = (0..3).filter(|member| *member != leader).map(|member| vec![addresses[member].clone()]);
    let mut leader_first = addresses.clone();
    leader_first.rotate_left(leader);
    let holder = kind.builder(&leader_first).build().expect("a lock");
    let guard = holder.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free");
    let mut waiters = Vec::new();
    for members in [leader_first.clone()].into_iter().chain(followers) {
        let locks = kind.builder(&members).build().expect("a lock");
        waiters.push(tokio::spawn(async move { locks.acquire_timeout(NAME, DEADLINE * 2).await }));
        service.wait_for_entries(NAME, waiters.len() + 1).await;
    }

    service.kill(leader);
    let stopwatch = Stopwatch::start();
    eventually(SHORT_DEADLINE * 2, || service.leader() != leader).await;
    while let Err(error) = guard.extend(TTL).await {
        assert_matches!(error, ExtendError::NoQuorum { .. });
        tokio::time::sleep(ms(50)).await;
    }
    print_measurement("leader killed", kind, "extended after", stopwatch.elapsed());
    assert!(!waiters.iter().any(|waiter| waiter.is_finished()), "a waiter entered or gave up");

    let mut previous = guard;
    for waiter in waiters {
        let last_token = token(&previous);
        release(previous).await;
        previous = waiter.await.expect("no panic").expect("its turn");
        assert!(token(&previous) > last_token, "{} after {last_token}", token(&previous));
    }
    release(previous).await;
}

#[live(multi_thread, on = [Etcd, ZooKeeper])]
#[ignore = "long"]
async fn a_fenced_counter_outlives_the_leader(kind: ServiceKind) {
    const WORKERS: u64 = 3;
    const UPDATES_PER_WORKER: u64 = 200;
    let service = Service::start(kind, 3);
    let (memory, leader) = (SharedMemory::new(InProcessStore::default()), service.leader());
    let decode_counter = |value: Option<Vec<u8>>| {
        value.map_or(0, |bytes| u64::from_be_bytes(bytes.try_into().expect("a number")))
    };
    let (progress, mut reached) = watch::channel(0);
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS {
        let (memory, progress) = (memory.clone().with_locks(service.locks()), progress.clone());
        workers.spawn(async move {
            for _ in 0..UPDATES_PER_WORKER {
                let add = |value| async move {
                    tokio::task::yield_now().await;
                    Ok::<_, !>((decode_counter(value) + 1).to_be_bytes().to_vec())
                };
                let updated = memory.update(NAME, Strategy::Locked, add).await.expect("an update");
                // The store's version check would hide a second holder.
                assert_eq!((updated.conflicts, updated.fenced), (0, 0));
                progress.send_modify(|done| *done += 1);
            }
        });
    }
    drop(progress);
    reached.wait_for(|done| *done >= UPDATES_PER_WORKER / 2).await.map(drop).expect("the workers run");
    service.kill(leader);
    assert!(
        *reached.borrow() < WORKERS * UPDATES_PER_WORKER,
        "the workers finished before the leader was killed"
    );
    workers.join_all().await;
    assert_eq!(decode_counter(memory.get(NAME).await.expect("a value")), WORKERS * UPDATES_PER_WORKER);
}

/// The holder's watch stays open and silent, and its lease can still be renewed.
#[live(multi_thread, on = [Etcd])]
#[ignore = "long"]
async fn a_holder_on_an_isolated_member_learns_that_its_key_is_gone(kind: ServiceKind) {
    let service = Service::Etcd(EtcdCluster::partitionable(3));
    let Service::Etcd(etcd) = &service else { unreachable!() };
    let (leader, mut addresses) = (service.leader(), service.addresses());
    let mut admin = etcd_client::Client::connect([&addresses[leader]], None).await.expect("a client");
    let follower = (leader + 1) % 3;
    addresses.rotate_left(follower);
    let locks = kind.builder(&addresses).node_timeout(ms(3_000)).build().expect("a lock");
    let before = etcd.watchers(follower).expect("metrics");
    let guard = locks
        .lock(NAME)
        .ttl(ms(20_000))
        .timeout(SHORT_DEADLINE)
        .auto_extend(true)
        .acquire()
        .await
        .expect("free");
    eventually(SHORT_DEADLINE, || etcd.watchers(follower) > Some(before)).await;

    etcd.isolate(follower);
    let prefix = etcd_client::DeleteOptions::new().with_prefix();
    assert_eq!(admin.delete("redfence/", Some(prefix)).await.expect("a quorum").deleted(), 1);
    let reason =
        tokio::time::timeout(SHORT_DEADLINE * 2, guard.lost()).await.expect("the holder keeps renewing");
    assert_eq!(reason, LostReason::QuorumGone);
    eventually(SHORT_DEADLINE, || etcd.is_leaderless(follower)).await;
    release(acquire(&locks).await).await;
}
