//! Measures the cost of acquire-release pairs: elapsed time, and the CPU time of the client and the nodes.

use std::time::{Duration, Instant};

use crate::support::Cluster;

/// Counts allocations, which unlike times do not depend on the machine.
#[global_allocator]
pub(crate) static ALLOCATOR: &stats_alloc::StatsAlloc<std::alloc::System> = &stats_alloc::INSTRUMENTED_SYSTEM;

/// The average cost of one acquire-release pair.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    pub(crate) time: Duration,
    /// Processor time of this process.
    pub(crate) client: Duration,
    /// Processor time of one node.
    pub(crate) node: Duration,
    /// Allocations of this process.
    pub(crate) allocations: u32,
    /// Script calls at one node, in thousandths.
    pub(crate) scripts: u64,
}

/// Processor time of this process so far.
pub(crate) fn process_cpu_time() -> Duration {
    let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let nanos = tasks.filter_map(|task| {
        let stat = std::fs::read_to_string(task.path().join("schedstat")).ok()?;
        stat.split(' ').next()?.parse::<u64>().ok()
    });
    Duration::from_nanos(nanos.sum())
}

/// Processor time of all nodes so far.
fn nodes_cpu_time(nodes: &Cluster) -> Duration {
    let times = nodes.iter().map(|node| {
        let info: String = node.ask(&["INFO", "cpu"]);
        let field = |name: &str| {
            info.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok()).unwrap_or(0.0)
        };
        field("used_cpu_sys:") + field("used_cpu_user:")
    });
    Duration::from_secs_f64(times.sum())
}

/// Script calls at the first node so far.
fn script_calls(nodes: &Cluster) -> u64 {
    let info: String = nodes.iter().next().expect("a node").ask(&["INFO", "commandstats"]);
    let calls = |line: &str| line.strip_prefix("cmdstat_eval")?.split(['=', ',']).nth(1)?.parse::<u64>().ok();
    info.lines().filter_map(calls).sum()
}

/// Runs `work`, which performs `pairs` acquire-release pairs, and returns the cost of one.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
pub(crate) async fn cost(nodes: &Cluster, pairs: u32, work: impl Future<Output = ()>) -> Cost {
    let (calls, client, servers) = (script_calls(nodes), process_cpu_time(), nodes_cpu_time(nodes));
    let (allocated, start) = (ALLOCATOR.stats().allocations, Instant::now());
    work.await;
    let (time, allocated) = (start.elapsed(), ALLOCATOR.stats().allocations - allocated);
    let node = (nodes_cpu_time(nodes) - servers) / u32::try_from(nodes.len()).expect("few");
    let allocations = u32::try_from(allocated).expect("few") / pairs;
    let (client, scripts) =
        (process_cpu_time() - client, (script_calls(nodes) - calls) * 1_000 / u64::from(pairs));
    Cost { time: time / pairs, client: client / pairs, node: node / pairs, allocations, scripts }
}

/// The median of each figure.
pub(crate) fn median_cost(costs: &[Cost]) -> Cost {
    Cost {
        time: median_of(costs.iter().map(|cost| cost.time)),
        client: median_of(costs.iter().map(|cost| cost.client)),
        node: median_of(costs.iter().map(|cost| cost.node)),
        allocations: median_of(costs.iter().map(|cost| cost.allocations)),
        scripts: median_of(costs.iter().map(|cost| cost.scripts)),
    }
}

pub(crate) fn median_of<T: Ord + Copy>(all: impl Iterator<Item = T>) -> T {
    let mut all: Vec<_> = all.collect();
    all.sort_unstable();
    all[all.len() / 2]
}
