//! Many workers on many resources for a long time, while nodes and links fail: no update is lost, and
//! memory and tasks stay as they are. `REDFENCE_SOAK=1` runs it for an hour.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redfence::{DistributedLock, FencingToken};
use tokio::task::JoinSet;

use crate::live::checker::soak;
use crate::live::crowds::{require_procfs, resident};
use crate::live::setup::{SOON, bootstrap, builder, measured, ms, warm};
use crate::live::support::{Cluster, Live, Proxy, Restart, Stopwatch, live_tests};

const WORKERS: usize = 200;
const RESOURCES: usize = 50;
const TTL: Duration = ms(2_000);

pub(crate) fn tests() -> Vec<Live> {
    let tests = live_tests![multi_thread: workers_of_an_hour_leave_nothing_behind];
    let limit = soak(ms(180_000), ms(3_900_000));
    tests.into_iter().map(|test| test.within(limit).where_possible(require_procfs)).collect()
}

/// A counter that knows the largest token it has seen.
#[derive(Default)]
struct Counter(Mutex<(Option<FencingToken>, u64)>);

impl Counter {
    /// The value, unless a newer holder was here.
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
struct Work {
    over: AtomicBool,
    counters: Vec<Counter>,
    done: AtomicU64,
    rejected: AtomicU64,
    unavailable: AtomicU64,
    longest_wait: AtomicU64,
}

async fn worker(locks: DistributedLock, work: Arc<Work>, mut rng: fastrand::Rng) {
    while !work.over.load(Ordering::Relaxed) {
        let place = rng.usize(..RESOURCES);
        let watch = Stopwatch::start();
        let request = locks.lock(&format!("resource/{place}")).auto_extend(true).timeout(SOON);
        let Ok(guard) = request.acquire().await else {
            work.unavailable.fetch_add(1, Ordering::Relaxed);
            continue;
        };
        work.longest_wait.fetch_max(watch.elapsed().as_millis() as u64, Ordering::Relaxed);
        let (counter, token) = (&work.counters[place], guard.token().expect("fenced"));
        let read = counter.read(token);
        tokio::time::sleep(ms(rng.u64(5..50))).await;
        let accepted = read.is_some_and(|value| counter.write(token, value + 1));
        let what = if accepted { &work.done } else { &work.rejected };
        what.fetch_add(1, Ordering::Relaxed);
        drop(guard);
        tokio::time::sleep(ms(rng.u64(50..soak(400, 2_000)))).await;
    }
}

/// One fault at a time, of one node, until it serves again.
async fn strike(nodes: &Cluster, proxies: &[Proxy], work: &Work, kind: u32, rng: &mut fastrand::Rng) {
    let place = rng.usize(..nodes.len());
    let (node, proxy) = (&nodes[place], &proxies[place]);
    match kind {
        0 => {
            node.stop();
            tokio::time::sleep(ms(1_500)).await;
            node.cont();
        }
        1 => {
            let found = if rng.bool() { Restart::KeepData } else { Restart::Empty };
            node.restart(found);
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
    let watch = Stopwatch::start();
    while !node.votes() && !work.over.load(Ordering::Relaxed) {
        assert!(watch.elapsed() < SOON * 6, "node {place} does not join");
        tokio::time::sleep(ms(100)).await;
    }
}

async fn workers_of_an_hour_leave_nothing_behind() {
    let span = soak(ms(12_000), ms(3_600_000));
    let mut rng = fastrand::Rng::with_seed(1);
    let nodes = Cluster::start(5);
    bootstrap(&nodes).await;
    let proxies: Vec<_> = nodes.iter().map(Proxy::unwatched).collect();
    let urls = || proxies.iter().map(Proxy::url);
    let handles: Vec<_> =
        (0..4).map(|_| builder(urls()).ttl(TTL).node_timeout(ms(500)).build().expect("a lock")).collect();
    warm(&handles[0]).await;
    let counters = std::iter::repeat_with(Counter::default).take(RESOURCES).collect();
    let work = Arc::new(Work { counters, ..Work::default() });
    let mut workers = JoinSet::new();
    for number in 0..WORKERS {
        workers.spawn(worker(handles[number % handles.len()].clone(), Arc::clone(&work), rng.fork()));
    }
    let (watch, metrics) = (Stopwatch::start(), tokio::runtime::Handle::current().metrics());
    let sample = || [resident(), metrics.num_alive_tasks()];
    let (mut samples, mut faults) = (Vec::new(), 0);
    while watch.elapsed() < span {
        strike(&nodes, &proxies, &work, faults % 5, &mut rng).await;
        faults += 1;
        for _ in 0..rng.u32(4..20) {
            tokio::time::sleep(ms(50)).await;
            samples.push(sample());
        }
    }
    // Compare the minimum of the second quarter with the minimum from the last quarter on. Usage rises
    // for a while after each fault, so sampling continues under load; a leak never subsides.
    let quarter = samples.len() / 4;
    for (at, (what, spare)) in [("bytes", 8 << 20), ("tasks", 200)].into_iter().enumerate() {
        let least = |part: &[[usize; 2]]| part.iter().map(|sample| sample[at]).min().unwrap_or(0);
        let early = least(&samples[quarter..quarter * 2]);
        let (mut late, watch) = (least(&samples[samples.len() - quarter..]), Stopwatch::start());
        while late > early + early / 5 + spare {
            assert!(watch.elapsed() < SOON, "{what} grow from {early} to {late}");
            tokio::time::sleep(ms(50)).await;
            late = sample()[at];
        }
        measured("endurance", &format!("{what}, early and late"), (early, late));
    }
    work.over.store(true, Ordering::Relaxed);
    while let Some(ended) = workers.join_next().await {
        ended.expect("no panic");
    }
    let load = |number: &AtomicU64| number.load(Ordering::Relaxed);
    let done = load(&work.done);
    let counted: u64 = work.counters.iter().map(|counter| counter.0.lock().expect("no panic").1).sum();
    measured(
        "endurance",
        "updates, rejected, not acquired",
        (done, load(&work.rejected), load(&work.unavailable)),
    );
    measured("endurance", "faults, longest wait in ms", (faults, load(&work.longest_wait)));
    assert_eq!(counted, done, "updates were lost");
    assert!(done > span.as_secs() * 10, "{done} updates in {span:?}");
}
