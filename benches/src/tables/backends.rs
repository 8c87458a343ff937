//! Redlock on five Redis nodes beside etcd and ZooKeeper with three members each. Every server writes
//! to disk before it answers.

use std::time::{Duration, Instant};

use redfence::DistributedLock;

use crate::support::{self, Cluster, EtcdCluster, Options, ZooKeeperEnsemble};

/// The number of acquire-release pairs per candidate and round.
const PAIRS: usize = 20;

pub(crate) fn report(rounds: usize) {
    for possible in [support::require_etcd(), support::require_zookeeper()] {
        if let Err(reason) = possible {
            println!("no table of back ends: {reason}");
            return;
        }
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    runtime.block_on(compare(rounds));
}

async fn compare(rounds: usize) {
    let redis = Cluster::with(5, &Options::new().on_disk());
    let etcd = EtcdCluster::durable(3);
    let zookeeper = ZooKeeperEnsemble::durable(3);
    let builder =
        || DistributedLock::builder().node_timeout(Duration::from_secs(5)).ttl(Duration::from_secs(4));
    let candidates = [
        ("Redlock, fenced, 5 x Redis", builder().nodes(redis.urls()).build()),
        ("etcd, 3 members", builder().etcd(etcd.urls()).build()),
        ("ZooKeeper, 3 servers", builder().zookeeper(zookeeper.connect_string()).build()),
    ];
    let candidates = candidates.map(|(name, locks)| (name, locks.expect("a lock")));
    let mut times = candidates.each_ref().map(|_| Vec::new());
    for round in 0..=rounds {
        for ((_, locks), all) in candidates.iter().zip(&mut times) {
            let one = timed(locks).await;
            // The first round connects, opens sessions and creates paths.
            if round > 0 {
                all.extend(one);
            }
        }
    }
    println!("\nAcquire and release on loopback, {} pairs each:\n", rounds * PAIRS);
    println!("| | median | ratio | 99 % within |\n|---|---|---|---|");
    let figures = times.map(|mut all| {
        all.sort_unstable();
        (all[all.len() / 2], all[all.len() * 99 / 100])
    });
    let base = figures[0].0.as_secs_f64();
    for ((name, _), (median, p99)) in candidates.iter().zip(figures) {
        let ratio = median.as_secs_f64() / base;
        println!("| {name} | {} us | {ratio:.2} | {} us |", median.as_micros(), p99.as_micros());
    }
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn timed(locks: &DistributedLock) -> Vec<Duration> {
    let mut times = Vec::with_capacity(PAIRS);
    for _ in 0..PAIRS {
        let start = Instant::now();
        let guard = locks.try_acquire("bench").await.expect("nobody else is here");
        let _ = guard.release().await;
        times.push(start.elapsed());
    }
    times
}
