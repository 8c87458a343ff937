//! The memory and CPU cost of holding many automatically extended locks.

use std::time::Duration;

use futures_util::future::join_all;
use redfence::{DistributedLock, LockGuard};

use super::plot::Series;
use crate::candidates::NODES;
use crate::cost::{ALLOCATOR, process_cpu_time};
use crate::support::{Cluster, Options};

const TTL: Duration = Duration::from_secs(10);

/// Long enough for several extensions of each lock.
const MEASURED_PERIOD: Duration = Duration::from_secs(15);

pub(crate) fn report() -> Series {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    println!("\nLocks held, with a TTL of {TTL:?} and extended by themselves, {NODES} nodes:\n");
    println!("| locks | bytes for each | one core for the client | lost |\n|---|---|---|---|");
    let mut series = Series::new("Held locks, extended by themselves", "locks", "% of one core");
    for locks in [100, 1_000, 3_000, 10_000] {
        series.push(locks, 100.0 * runtime.block_on(hold(locks)));
    }
    series
}

fn allocated() -> usize {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}

/// The share of one core that it takes to hold `count` locks.
async fn hold(count: usize) -> f64 {
    let nodes = Cluster::with(NODES, &Options::new().append_only(false));
    let locks = DistributedLock::builder().nodes(nodes.urls()).ttl(TTL).build().expect("a lock");
    locks.acquire("held").await.expect("free").release().await;
    let before = allocated();
    let mut guards = Vec::with_capacity(count);
    let names: Vec<_> = (0..count).map(|name| format!("held/{name}")).collect();
    for batch in names.chunks(64) {
        let acquire = |name: &String| locks.lock(name).max_hold(6 * TTL).acquire();
        let batch = join_all(batch.iter().map(acquire)).await;
        guards.extend(batch.into_iter().map(|guard| guard.expect("free")));
    }
    drop(names);
    // Wait until temporary allocations have been freed.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (bytes, started) = ((allocated() - before) / count, process_cpu_time());
    tokio::time::sleep(MEASURED_PERIOD).await;
    let share = (process_cpu_time() - started).as_secs_f64() / MEASURED_PERIOD.as_secs_f64();
    let lost = guards.iter().filter(|guard| !guard.is_held()).count();
    println!("| {count} | {bytes} | {:.1} % | {lost} |", 100.0 * share);
    // Free everything now, or it would be subtracted from the next measurement.
    join_all(guards.into_iter().map(LockGuard::release)).await;
    assert!(locks.drain(TTL).await);
    share
}
