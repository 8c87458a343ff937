//! Many workers use many locks while nodes and connections fail. No update may be lost, and neither memory
//! nor tasks may leak. `REDFENCE_SOAK=1` runs this for an hour.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redfence::{DistributedLock, FencingToken};
use tokio::task::JoinSet;

use crate::live::many_waiters::{require_procfs, resident_bytes};
use crate::live::setup::{bootstrap, builder, ms, print_measurement, warm_up};
use crate::live::support::{
    Cluster, DEADLINE, Deadline, Proxy, Restart, SHORT_DEADLINE, Stopwatch, live, soak,
};

const WORKERS: usize = 200;
const LOCKS: usize = 50;
const TTL: Duration = ms(2_000);

/// A counter that rejects tokens below the largest that it has seen.
#[derive(Default)]
struct FencedCounter(Mutex<(Option<FencingToken>, u64)>);

impl FencedCounter {
    /// Returns the value, unless a larger token has been seen.
    fn read(&self, token: FencingToken) -> Option<u64> {
        let mut state = self.0.lock().expect("no panic");
        if state.0 > Some(token) {
            return None;
        }
        state.0 = Some(token);
        Some(state.1)
    }

    fn write(&self, token: FencingToken, value: u64) -> bool {
        let mut state = self.0.lock().expect("no panic");
        let newest = state.0 == Some(token);
        if newest {
            state.1 = value;
        }
        newest
    }
}

#[derive(Default)]
struct Workload {
    should_stop: AtomicBool,
    counters: Vec<FencedCounter>,
    done: AtomicU64,
    rejected: AtomicU64,
    unavailable: AtomicU64,
    max_wait_ms: AtomicU64,
}

async fn worker(locks: DistributedLock, workload: Arc<Workload>, mut rng: fastrand::Rng) {
    while !workload.should_stop.load(Ordering::Relaxed) {
        let index = rng.usize(..LOCKS);
        let stopwatch = Stopwatch::start();
        let request = locks.lock(format!("resource/{index}")).auto_extend(true).timeout(SHORT_DEADLINE);
        let Ok(guard) = request.acquire().await else {
            workload.unavailable.fetch_add(1, Ordering::Relaxed);
            continue;
        };
        workload.max_wait_ms.fetch_max(stopwatch.elapsed().as_millis() as u64, Ordering::Relaxed);
        let (counter, token) = (&workload.counters[index], guard.token().expect("fenced"));
        let read = counter.read(token);
        tokio::time::sleep(ms(rng.u64(5..50))).await;
        let accepted = read.is_some_and(|value| counter.write(token, value + 1));
        let tally = if accepted { &workload.done } else { &workload.rejected };
        tally.fetch_add(1, Ordering::Relaxed);
        drop(guard);
        tokio::time::sleep(ms(rng.u64(50..soak(400, 2_000)))).await;
    }
}

/// Injects a fault at a random node, and waits until that node votes again.
async fn inject_fault(
    nodes: &Cluster,
    proxies: &[Proxy],
    workload: &Workload,
    kind: u32,
    rng: &mut fastrand::Rng,
) {
    let index = rng.usize(..nodes.len());
    let (node, proxy) = (&nodes[index], &proxies[index]);
    match kind {
        0 => {
            node.stop();
            tokio::time::sleep(ms(1_500)).await;
            node.cont();
        }
        1 => {
            let restart = if rng.bool() { Restart::KeepData } else { Restart::Empty };
            node.restart(restart);
        }
        2 => proxy.reset(),
        3 => {
            proxy.black_hole();
            tokio::time::sleep(ms(1_500)).await;
            proxy.reset();
            proxy.pass();
        }
        _ => {
            proxy.delay(ms(20), ms(20));
            tokio::time::sleep(ms(1_000)).await;
            proxy.pass();
        }
    }
    let deadline = Deadline::after(DEADLINE * 2);
    while !node.votes() && !workload.should_stop.load(Ordering::Relaxed) {
        deadline.check(format_args!("node {index} does not join"));
        tokio::time::sleep(ms(100)).await;
    }
}

#[live(multi_thread, where_possible = require_procfs, within = soak(ms(180_000), ms(3_900_000)))]
async fn a_long_run_with_faults_loses_no_update_and_leaks_nothing() {
    let duration = soak(ms(12_000), ms(3_600_000));
    let mut rng = fastrand::Rng::with_seed(1);
    let nodes = Cluster::start(5);
    bootstrap(&nodes).await;
    let proxies: Vec<_> = nodes.iter().map(Proxy::unwatched).collect();
    let urls = || proxies.iter().map(Proxy::url);
    let clients: Vec<_> =
        (0..4).map(|_| builder(urls()).ttl(TTL).node_timeout(ms(500)).build().expect("a lock")).collect();
    warm_up(&clients[0]).await;
    let counters = std::iter::repeat_with(FencedCounter::default).take(LOCKS).collect();
    let workload = Arc::new(Workload { counters, ..Workload::default() });
    let mut workers = JoinSet::new();
    for number in 0..WORKERS {
        workers.spawn(worker(clients[number % clients.len()].clone(), Arc::clone(&workload), rng.fork()));
    }
    let (stopwatch, metrics) = (Stopwatch::start(), tokio::runtime::Handle::current().metrics());
    let sample = || [resident_bytes(), metrics.num_alive_tasks()];
    let (mut samples, mut faults) = (Vec::new(), 0);
    while stopwatch.elapsed() < duration {
        inject_fault(&nodes, &proxies, &workload, faults % 5, &mut rng).await;
        faults += 1;
        for _ in 0..rng.u32(4..20) {
            tokio::time::sleep(ms(50)).await;
            samples.push(sample());
        }
    }
    // Compare the minimum of the second quarter with the minimum from the last quarter on. Usage rises
    // for a while after each fault, so sampling continues under load; a leak never subsides.
    let quarter = samples.len() / 4;
    for (column, (unit, slack)) in [("bytes", 8 << 20), ("tasks", 200)].into_iter().enumerate() {
        let minimum = |part: &[[usize; 2]]| part.iter().map(|sample| sample[column]).min().unwrap_or(0);
        let early = minimum(&samples[quarter..quarter * 2]);
        let (mut late, deadline) =
            (minimum(&samples[samples.len() - quarter..]), Deadline::after(SHORT_DEADLINE));
        while late > early + early / 5 + slack {
            deadline.check(format_args!("{unit} grow from {early} to {late}"));
            tokio::time::sleep(ms(50)).await;
            late = sample()[column];
        }
        print_measurement("endurance", &format!("{unit}, early and late"), (early, late));
    }
    workload.should_stop.store(true, Ordering::Relaxed);
    while let Some(ended) = workers.join_next().await {
        ended.expect("no panic");
    }
    let load = |number: &AtomicU64| number.load(Ordering::Relaxed);
    let done = load(&workload.done);
    let counted: u64 = workload.counters.iter().map(|counter| counter.0.lock().expect("no panic").1).sum();
    print_measurement(
        "endurance",
        "updates, rejected, not acquired",
        (done, load(&workload.rejected), load(&workload.unavailable)),
    );
    print_measurement("endurance", "faults, longest wait in ms", (faults, load(&workload.max_wait_ms)));
    assert_eq!(counted, done, "updates were lost");
    assert!(done > duration.as_secs() * 10, "{done} updates in {duration:?}");
}
