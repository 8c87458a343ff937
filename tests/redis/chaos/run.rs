//! One run: starts the nodes, proxies, store and worker processes, and checks the history at the end.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::strategy::Strategy;
use redfence::DistributedLock;
use redfence::lock::{FirstStart, Mode};
use redfence_proto::redlock::invariants::{History, Violation, judge};

use crate::process::{WorkerProcess, WorkerReport};
use crate::store;
pub(crate) use crate::support::DEADLINE;
use crate::support::{Cluster, Condition, Options, Proxy, RedisServer, Stopwatch, wait_until};
use crate::table::{self, Row};
use crate::worker::{Job, LOCK_NAME, WORKERS, builder};
use crate::workload::Workload;

pub(crate) const NODES: usize = 5;
pub(crate) const OPERATIONS: u64 = 1_000;

/// Longer than a busy machine needs for one critical section, shorter than the node timeout with a
/// pause.
pub(crate) const TTL: Duration = Duration::from_millis(800);
const NODE_TIMEOUT: Duration = Duration::from_millis(250);

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// How a run is set up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) fault: &'static str,
    pub(crate) strategy: Strategy,
    pub(crate) workload: Workload,
    pub(crate) workers: usize,
    pub(crate) operations: u64,
    pub(crate) ttl: Duration,
    pub(crate) node_timeout: Duration,
    /// A worker's pause before each operation.
    pub(crate) pace: Duration,
    /// How many nodes have a proxy for each worker, so that their links can fail. Proxies slow the run.
    pub(crate) links: usize,
    /// Whether the store is behind a proxy.
    pub(crate) store_link: bool,
    /// Whether the nodes' proxies keep the workers' connections open while nodes restart.
    pub(crate) keeps_connections: bool,
    /// Whether each node has an adjustable wall clock.
    pub(crate) clocks: bool,
    pub(crate) persistence: Persistence,
    /// Whether the cluster is bootstrapped with `trust_restarts`.
    pub(crate) trusts_restarts: bool,
}

/// What nodes keep on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Persistence {
    Nothing,
    /// The default of `redis-server`, which can lose minutes of writes.
    Snapshots,
    /// A power loss can lose the last second of writes.
    EverySecond,
    Always,
}

impl Persistence {
    pub(crate) const ALL: [Self; 4] = [Self::Nothing, Self::Snapshots, Self::EverySecond, Self::Always];

    pub(crate) fn options(self) -> Options {
        let options = Options::new().config("repl-diskless-sync-delay", "0");
        match self {
            Self::Nothing => options.append_only(false),
            Self::Snapshots => options.append_only(false).config("save", "3600 1 300 100 60 10000"),
            Self::EverySecond => options.append_fsync("everysec"),
            Self::Always => options,
        }
    }
}

impl Plan {
    pub(crate) fn new(fault: &'static str, strategy: Strategy) -> Self {
        Self {
            fault,
            strategy,
            workload: Workload::Counter,
            workers: WORKERS,
            operations: OPERATIONS,
            ttl: TTL,
            node_timeout: NODE_TIMEOUT,
            pace: Duration::ZERO,
            links: 0,
            store_link: false,
            keeps_connections: false,
            clocks: false,
            persistence: Persistence::Always,
            trusts_restarts: false,
        }
    }

    pub(crate) fn expected(&self) -> u64 {
        self.workers as u64 * self.operations
    }
}

/// A run under way.
pub(crate) struct Run {
    pub(crate) plan: Plan,
    pub(crate) nodes: Cluster,
    /// The direct URLs of all nodes, which bypass the proxies.
    urls: Vec<String>,
    pub(crate) store: RedisServer,
    /// The proxies, indexed by worker and node. Only the first `plan.links` nodes have them.
    pub(crate) links: Vec<Vec<Proxy>>,
    pub(crate) store_link: Option<Proxy>,
    workers: Vec<Mutex<WorkerProcess>>,
    /// Held by a fault that kills workers or sends them commands, because a killed worker loses its commands.
    pub(crate) worker_fault: Mutex<()>,
    /// The replicas that have replaced nodes.
    pub(crate) promoted: Mutex<Vec<RedisServer>>,
    injected: Mutex<BTreeMap<String, u64>>,
    /// The longest time from a restart to a vote.
    until_vote: Mutex<Option<Duration>>,
    /// How far each node's clock is off, in ms.
    pub(crate) clock_offsets: Mutex<[i64; NODES]>,
    pub(crate) stopwatch: Stopwatch,
}

impl Run {
    /// Starts the servers and the workers.
    pub(crate) fn start(plan: Plan) -> Self {
        let run = Self::prepare(plan);
        (0..plan.workers).for_each(|worker| run.worker(worker).start());
        run
    }

    /// Starts the servers, but no workers.
    pub(crate) fn prepare(plan: Plan) -> Self {
        let options = plan.persistence.options();
        let nodes = Cluster::with(NODES, &if plan.clocks { options.own_clock() } else { options });
        let urls = nodes.urls();
        Self::assemble(plan, nodes, urls)
    }

    /// Like [`start`](Self::start), on lock servers that the caller manages.
    pub(crate) fn start_on(plan: Plan, urls: Vec<String>) -> Self {
        let run = Self::assemble(plan, Cluster::start(0), urls);
        (0..plan.workers).for_each(|worker| run.worker(worker).start());
        run
    }

    fn assemble(plan: Plan, nodes: Cluster, urls: Vec<String>) -> Self {
        let store = Options::new().start();
        let proxy = if plan.keeps_connections { Proxy::keeper } else { Proxy::unwatched };
        let links: Vec<_> =
            (0..plan.workers).map(|_| nodes.iter().take(plan.links).map(proxy).collect::<Vec<_>>()).collect();
        let store_link = plan.store_link.then(|| Proxy::unwatched(&store));
        let job = |worker: usize| Job {
            worker,
            workload: plan.workload,
            operations: plan.operations,
            mode: mode(plan.strategy),
            ttl: plan.ttl,
            node_timeout: plan.node_timeout,
            pace: plan.pace,
            store: store_link.as_ref().map_or_else(|| store.url(), Proxy::url),
            nodes: links[worker].iter().map(Proxy::url).chain(urls[plan.links..].iter().cloned()).collect(),
        };
        let workers: Vec<_> =
            (0..plan.workers).map(|worker| Mutex::new(WorkerProcess::new(job(worker)))).collect();
        let (injected, clock_offsets) = (Mutex::default(), Mutex::default());
        let mut run = Self {
            plan,
            nodes,
            urls,
            store,
            links,
            store_link,
            workers,
            worker_fault: Mutex::default(),
            promoted: Mutex::default(),
            injected,
            until_vote: Mutex::default(),
            clock_offsets,
            stopwatch: Stopwatch::start(),
        };
        run.warm_up();
        run.stopwatch = Stopwatch::start();
        run
    }

    /// Bootstraps the nodes with a first acquisition.
    fn warm_up(&self) {
        let bootstrap = FirstStart { floor: 0, trust_restarts: self.plan.trusts_restarts };
        self.with_lock_client(|locks| async move {
            if bootstrap.trust_restarts {
                locks.admin().init(bootstrap).await.expect("Redis nodes");
            }
            let guard = locks.acquire_timeout("warm-up", DEADLINE * 2).await.expect("all nodes are up");
            guard.release().await;
            locks.drain(Duration::from_secs(10)).await;
        });
    }

    /// Runs `work` with a new lock client that bypasses the proxies.
    pub(crate) fn with_lock_client<T, F: Future<Output = T>>(
        &self,
        work: impl FnOnce(DistributedLock) -> F,
    ) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let builder = builder(&self.urls);
        runtime.block_on(async {
            let builder = builder.ttl(self.plan.ttl).node_timeout(Duration::from_secs(5));
            work(builder.build().expect("a lock")).await
        })
    }

    /// Waits until the workers have rejoined these nodes, and records the time since their restart. Also
    /// returns when all workers have finished, because no client is then left to rejoin them.
    #[track_caller]
    pub(crate) fn expect_votes<'a>(
        &self,
        since: Stopwatch,
        nodes: impl IntoIterator<Item = &'a RedisServer>,
    ) {
        if self.plan.strategy != Strategy::Fenced {
            return;
        }
        for node in nodes {
            wait_until(DEADLINE * 2, || node.votes() || self.all_finished());
        }
        if !self.all_finished() {
            let mut longest = self.until_vote.lock().unwrap_or_else(PoisonError::into_inner);
            *longest = longest.max(Some(since.elapsed()));
        }
    }

    pub(crate) fn worker(&self, worker: usize) -> MutexGuard<'_, WorkerProcess> {
        self.workers[worker].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads from the events that a worker has reported so far.
    pub(crate) fn reported<T>(&self, worker: usize, read: impl FnOnce(&WorkerReport) -> T) -> T {
        read(&self.worker(worker).reported())
    }

    pub(crate) fn has_finished(&self, worker: usize) -> bool {
        let mut process = self.worker(worker);
        assert!(!process.has_failed(), "worker {worker} has failed: see above; {}", self.plan.fault);
        process.reported().finished
    }

    pub(crate) fn all_finished(&self) -> bool {
        (0..self.plan.workers).all(|worker| self.has_finished(worker))
    }

    /// Operations done, over all workers.
    pub(crate) fn done(&self) -> u64 {
        (0..self.plan.workers).map(|worker| self.worker(worker).reported().done).sum()
    }

    /// Operations done by others than this worker.
    pub(crate) fn done_by_others(&self, worker: usize) -> u64 {
        (0..self.plan.workers)
            .filter(|&other| other != worker)
            .map(|other| self.worker(other).reported().done)
            .sum()
    }

    /// Waits until `more` operations are done, or nothing is left to do.
    #[track_caller]
    pub(crate) fn expect_progress(&self, more: u64) {
        let goal = self.done() + more;
        wait_until(DEADLINE * 2, || self.done() >= goal || self.all_finished());
    }

    /// Waits until this share of all operations is done.
    #[track_caller]
    pub(crate) fn wait_for_share(&self, part: u64, of: u64) {
        let goal = self.plan.expected() * part / of;
        wait_until(DEADLINE * 2, || self.done() >= goal || self.all_finished());
    }

    /// Records that a fault occurred `times` more times.
    pub(crate) fn count(&self, event: &'static str, times: u64) {
        let mut injected = self.injected.lock().unwrap_or_else(PoisonError::into_inner);
        *injected.entry(event.to_owned()).or_default() += times;
    }

    /// Waits for the workers, checks the history, and adds a row to the table.
    pub(crate) fn finish(self) -> RunResult {
        // The limit applies to each step, because the whole run takes longer on a busy machine.
        while !self.all_finished() {
            self.expect_progress(self.plan.expected().div_ceil(10));
        }
        let seconds = self.stopwatch.elapsed().as_secs_f64();
        let reports: Vec<_> =
            (0..self.plan.workers).map(|worker| self.reported(worker, WorkerReport::clone)).collect();
        let outcome = match self.plan.workload {
            Workload::Updates(_) => {
                self.with_lock_client(|_| crate::updater::outcome(self.store.url(), self.plan.workers))
            }
            _ => store::outcome(&self.store, self.plan.workers),
        };
        let history = History {
            acquisitions: reports.iter().flat_map(|report| report.acquisitions.iter().copied()).collect(),
            writes: outcome.writes.clone(),
        };
        let violations = judge(&history);
        let sum = |of: fn(&WorkerReport) -> u64| reports.iter().map(of).sum::<u64>();
        let count_violations =
            |property: &str| violations.iter().filter(|v| v.property() == property).count() as u64;
        let row = Row {
            fault: self.plan.fault.to_owned(),
            strategy: self.plan.strategy.name().to_owned(),
            expected: self.plan.expected(),
            last: outcome.value,
            lost_updates: self.plan.expected() as i64 - outcome.value as i64,
            acquisitions: history.acquisitions.len() as u64,
            lock_losses: sum(|report| report.lost),
            fence_rejections: sum(|report| report.fenced),
            unanswered: sum(|report| report.unanswered),
            refused: sum(|report| report.refused),
            two_believers: count_violations("mutual-exclusion"),
            tokens_out_of_order: count_violations("token-order"),
            injected: self.injected.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            until_vote: self
                .until_vote
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .map(|longest| round_to_tenths(longest.as_secs_f64())),
            seconds: round_to_tenths(seconds),
        };
        table::add(row.clone());
        self.assert_no_orphans();
        RunResult { row, reports, violations, operations: outcome.operations, plan: self.plan }
    }

    /// Asserts that no lock key outlives the run by more than its TTL, unless clocks were changed.
    fn assert_no_orphans(&self) {
        if self.plan.clocks {
            return;
        }
        for node in self.nodes.iter().filter(|node| node.condition() == Condition::Running) {
            let left = node.pttl(LOCK_NAME);
            assert!(left != -1 && left <= self.plan.ttl.as_millis() as i64, "a key lives for {left} ms");
        }
        wait_until(self.plan.ttl + Duration::from_secs(10), || !self.nodes.exists_anywhere(LOCK_NAME));
    }
}

fn round_to_tenths(seconds: f64) -> f64 {
    (seconds * 10.0).round() / 10.0
}

/// Prints the state of each worker if the test fails during the run.
impl Drop for Run {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for worker in 0..self.plan.workers {
            let process = self.worker(worker);
            let (report, frozen) = (process.reported(), process.is_frozen());
            let WorkerReport { done, lost, fenced, unanswered, refused, pauses, lingers, finished, .. } =
                &*report;
            eprintln!(
                "worker {worker}: done {done}, lost {lost}, fenced {fenced}, unanswered {unanswered}, refused {refused}, \
                 pauses {pauses}, lingers {lingers}, finished {finished}, frozen {frozen}"
            );
        }
        let injected = self.injected.lock().unwrap_or_else(PoisonError::into_inner);
        eprintln!("after {:.1?}: {injected:?}", self.stopwatch.elapsed());
    }
}

/// The results of a run.
pub(crate) struct RunResult {
    pub(crate) row: Row,
    pub(crate) reports: Vec<WorkerReport>,
    pub(crate) violations: Vec<Violation>,
    operations: Vec<u64>,
    plan: Plan,
}

impl RunResult {
    /// Asserts that every update was applied exactly once.
    #[track_caller]
    pub(crate) fn assert_exact(&self) {
        assert_eq!(self.row.last, self.row.expected, "{:?}", self.row);
        assert_eq!(self.operations, vec![self.plan.operations; self.plan.workers], "{:?}", self.row);
        self.assert_without("no-lost-update");
        self.assert_without("token-order");
    }

    #[track_caller]
    pub(crate) fn assert_without(&self, property: &str) {
        let found: Vec<_> =
            self.violations.iter().filter(|violation| violation.property() == property).collect();
        assert!(found.is_empty(), "{property}: {found:?}; {:?}", self.row);
    }

    /// Asserts that the fault occurred at least `min_count` times.
    #[track_caller]
    pub(crate) fn assert_injected(&self, event: &str, min_count: u64) {
        let times = self.row.injected.get(event).copied().unwrap_or(0);
        assert!(times >= min_count, "{event}: {times}, should be {min_count} at least; {:?}", self.row);
    }
}

fn mode(strategy: Strategy) -> Option<Mode> {
    match strategy {
        Strategy::Classic => Some(Mode::Classic),
        Strategy::Fenced => Some(Mode::Fenced),
        _ => None,
    }
}
