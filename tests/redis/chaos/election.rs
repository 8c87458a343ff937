//! Five candidates never have two valid leaders, and always regain one (`R25`).
//!
//! On Redis they share the nodes and links of a run, and so meet its faults. Each candidate has a thread, a
//! runtime and a client of its own, so that it can also be paused or crash alone.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use fastrand::Rng;
use redfence::primitives::Term;
use redfence::{DistributedLock, FencingToken, Lease, LockBuilder, Timestamp};
use tokio_util::sync::CancellationToken;

use crate::faults::{FAULTS, Fault, Setup};
use crate::process::now;
use crate::run::{DEADLINE, Run, TTL, ms};
use crate::strategy::Strategy;
use crate::support::{Cluster, Live, PostgresServer, Proxy, live, require_postgres, soak, wait_until};

const ELECTION: &str = "chaos/leader";
const CANDIDATES: usize = 5;

/// The other faults are long tests.
const GATE_FAULTS: [&str; 1] = ["a_majority_cut_off"];

#[live(table)]
fn each_fault() -> Vec<Live> {
    FAULTS.iter().map(|fault| fault.test("election", &GATE_FAULTS, run_with_fault)).collect()
}

#[live]
fn a_plain_lock_has_two_leaders_on_redis() {
    let nodes = Cluster::start(3);
    control(DistributedLock::builder().nodes(nodes.urls()));
}

#[live(needs = require_postgres)]
#[ignore = "long"]
fn a_plain_lock_has_two_leaders_on_postgres() {
    let server = PostgresServer::start();
    control(DistributedLock::builder().url(PostgresServer::url_at(server.addr(), "postgres")));
}

/// The state that the candidates share with the test.
#[derive(Default)]
struct ElectionState {
    /// For each finished term: from when to when its candidate could act as the leader.
    terms: Mutex<Vec<(Timestamp, Timestamp, Option<FencingToken>)>>,
    /// Commands for the next leader.
    pause: AtomicBool,
    crash: AtomicBool,
    stop: CancellationToken,
}

/// Records a term when its work ends or is dropped.
struct TermRecorder<'a> {
    state: &'a ElectionState,
    start: Timestamp,
    /// `None` if the leader does not check its lease.
    lease: Option<Lease>,
}

impl Drop for TermRecorder<'_> {
    fn drop(&mut self) {
        let end = self.lease.as_ref().map_or(now(), |lease| lease.valid_until().min(now()));
        let token = self.lease.as_ref().and_then(Lease::token);
        self.state.terms.lock().expect("no panic").push((self.start, end, token));
    }
}

impl ElectionState {
    /// The work of one term. Some terms last long enough for an extension.
    async fn work(&self, lease: Option<Lease>, crashed: &CancellationToken, length: Duration) {
        let recorder = TermRecorder { state: self, start: now(), lease };
        if self.pause.swap(false, Ordering::AcqRel) {
            // This blocks the candidate's only thread, until another has had a term.
            wait_until(DEADLINE, || self.has_led_since(recorder.start));
        } else if self.crash.swap(false, Ordering::AcqRel) {
            crashed.cancel();
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(length).await;
    }

    /// Runs a candidate. After a crash, which releases nothing, it starts again with a new client.
    fn run_candidate(&self, builder: &LockBuilder, mut rng: Rng) {
        while !self.stop.is_cancelled() {
            let (locks, ended) = (builder.clone().build().expect("a lock"), self.stop.child_token());
            let mut work = |term: Term| {
                let length = if rng.u8(..8) == 0 { TTL / 2 } else { ms(rng.u64(..40)) };
                self.work(Some(term.lease().clone()), &ended, length)
            };
            block_on(ended.run_until_cancelled(async {
                while locks.election(ELECTION).lead("", &mut work).await.is_ok() {}
                panic!("the campaign has ended");
            }));
        }
    }

    fn overlaps(&self) -> usize {
        let mut terms = self.terms.lock().expect("no panic").clone();
        terms.retain(|(start, end, _)| start < end);
        terms.sort_unstable();
        terms.windows(2).filter(|pair| pair[1].0 < pair[0].1 || pair[1].2 < pair[0].2).count()
    }

    fn has_led_since(&self, since: Timestamp) -> bool {
        self.terms.lock().expect("no panic").iter().any(|(start, end, _)| *start > since && start < end)
    }

    #[track_caller]
    fn expect_leader(&self) {
        let since = now();
        wait_until(DEADLINE, || self.has_led_since(since));
    }

    fn pause_and_crash_leaders(&self) {
        for command in [&self.pause, &self.crash] {
            command.store(true, Ordering::Release);
            wait_until(DEADLINE, || !command.load(Ordering::Acquire));
            self.expect_leader();
        }
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work)
}

/// The running candidates. Dropping it stops them.
struct Candidates {
    state: Arc<ElectionState>,
    threads: Vec<JoinHandle<()>>,
}

impl Candidates {
    fn start(builder: impl Fn(usize) -> LockBuilder) -> Self {
        let state = Arc::<ElectionState>::default();
        let spawn = |index| {
            let (state, builder) = (Arc::clone(&state), builder(index).ttl(TTL).node_timeout(ms(250)));
            std::thread::spawn(move || state.run_candidate(&builder, Rng::with_seed(index as u64)))
        };
        let threads = (0..CANDIDATES).map(spawn).collect();
        let candidates = Self { state, threads };
        candidates.state.expect_leader();
        candidates
    }

    /// Returns the number of terms that overlap the next one, or have a larger token.
    fn finish(mut self, name: &str) -> usize {
        self.state.pause_and_crash_leaders();
        self.state.stop.cancel();
        self.threads.drain(..).for_each(|thread| thread.join().expect("no candidate fails"));
        let (overlaps, terms) = (self.state.overlaps(), self.state.terms.lock().expect("no panic").len());
        eprintln!("election, {name}: {terms} terms, {overlaps} overlaps");
        overlaps
    }
}

impl Drop for Candidates {
    fn drop(&mut self) {
        self.state.stop.cancel();
    }
}

fn run_with_fault(fault: &Fault) {
    let mut plan = fault.plan(Strategy::Fenced);
    // The workers' progress only paces the faults, so they must never run out of work.
    (plan.operations, plan.pace) = (u32::MAX.into(), ms(60));
    let (run, mut rng) = (Run::start(plan), Rng::with_seed(7));
    let candidates = Candidates::start(|index| {
        let links = run.links[index % plan.workers].iter().map(Proxy::url);
        let nodes = links.chain(run.nodes.urls().into_iter().skip(plan.links));
        DistributedLock::builder().nodes(nodes).restart_after_total_loss(true)
    });
    for _ in 0..fault.injections {
        (fault.inject)(&run, &mut rng);
        candidates.state.expect_leader();
    }
    let overlaps = candidates.finish(fault.name);
    // Mutual exclusion is not guaranteed under clock faults or after a total loss of data.
    assert!(overlaps == 0 || matches!(fault.setup, Setup::Clocks | Setup::TotalLoss), "{overlaps} overlaps");
}

#[live(needs = require_postgres)]
fn postgres_restarted() {
    let server = PostgresServer::start();
    let url = PostgresServer::url_at(server.addr(), "postgres");
    let candidates = Candidates::start(|_| DistributedLock::builder().url(&url));
    for outage in [Duration::ZERO, TTL * 2].repeat(soak(1, 10)) {
        server.stop();
        std::thread::sleep(outage);
        server.crash_and_restart();
        candidates.state.expect_leader();
    }
    assert_eq!(candidates.finish("postgres_restarted"), 0);
}

/// Each candidate acquires an ordinary lock once, and then acts as the leader without checking its lease.
fn control(builder: LockBuilder) {
    let (builder, state) = (builder.ttl(TTL), ElectionState::default());
    state.pause.store(true, Ordering::Release);
    std::thread::scope(|scope| {
        for _ in 0..CANDIDATES {
            scope.spawn(|| {
                block_on(async {
                    let guard =
                        builder.clone().build().expect("a lock").lock(ELECTION).await.expect("its turn");
                    state.work(None, &state.stop, ms(10)).await;
                    guard.release().await;
                });
            });
        }
    });
    assert!(state.overlaps() > 0);
}
