//! This binary as a worker process: takes the lock, reads the counter, adds 1, writes it back;
//! again and again.
//!
//! It tells what it does on stdout, one line each, and takes orders on stdin. Whoever takes its
//! place after a crash asks the counter for its last operation and goes on behind it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redfence::lock::Mode;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::primitives::WriteGuard;
use redfence::{DistributedLock, LockBuilder, LockGuard};
use rustix::process::{Signal, getpid, kill_process};

use crate::readers;
use crate::store::{ACCOUNTS, Operation, Store, account};
use crate::updater;
use crate::workload::Workload;

/// The environment of a worker process: what it is to do.
pub(crate) const WORKER: &str = "REDFENCE_CHAOS_WORKER";

pub(crate) const RESOURCE: &str = "chaos/counter";

/// Operations that a worker stretches over ten seconds while faults are still to come.
const RESERVE: u64 = 100;

/// How long one acquisition waits.
const WAIT: Duration = Duration::from_secs(5);

/// For Redis nodes, or for one PostgreSQL server.
pub(crate) fn builder(urls: &[String]) -> LockBuilder {
    match urls {
        [url] if url.starts_with("postgres://") => DistributedLock::builder().postgres(url),
        _ => DistributedLock::builder().nodes(urls),
    }
}

/// What a worker is told at its start.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(crate) worker: usize,
    pub(crate) workload: Workload,
    pub(crate) operations: u64,
    /// `None`: no lock.
    pub(crate) mode: Option<Mode>,
    pub(crate) ttl: Duration,
    pub(crate) node_timeout: Duration,
    pub(crate) pace: Duration,
    pub(crate) store: String,
    pub(crate) nodes: Vec<String>,
}

impl Job {
    /// As one word for the environment.
    pub(crate) fn to_text(&self) -> String {
        let mode = match self.mode {
            None => "none",
            Some(Mode::Classic) => "classic",
            Some(Mode::Fenced) => "fenced",
        };
        let (ttl, node_timeout) = (self.ttl.as_millis(), self.node_timeout.as_millis());
        let (worker, operations, store) = (self.worker, self.operations, &self.store);
        let (pace, nodes) = (self.pace.as_millis(), self.nodes.join(","));
        let workload = self.workload;
        format!("{worker} {workload:?} {operations} {mode} {ttl} {node_timeout} {pace} {store} {nodes}")
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let mut word = || words.next();
        Some(Self {
            worker: word()?.parse().ok()?,
            workload: Workload::parse(word()?)?,
            operations: word()?.parse().ok()?,
            mode: match word()? {
                "none" => None,
                "classic" => Some(Mode::Classic),
                "fenced" => Some(Mode::Fenced),
                _ => return None,
            },
            ttl: Duration::from_millis(word()?.parse().ok()?),
            node_timeout: Duration::from_millis(word()?.parse().ok()?),
            pace: Duration::from_millis(word()?.parse().ok()?),
            store: word()?.to_owned(),
            nodes: word()?.split(',').map(str::to_owned).collect(),
        })
    }
}

/// Orders from stdin, each for the next critical section.
#[derive(Debug, Default)]
struct Orders {
    /// Orders that were given before this one are known when the work begins.
    start: AtomicBool,
    /// Stop this process between the last look at the lease and the write.
    pause: AtomicBool,
    /// Take long between the read and the last look at the lease, until told to go on.
    linger: AtomicBool,
    go: AtomicBool,
    /// Do the last [`RESERVE`] operations slowly, because faults are still to come.
    reserve: AtomicBool,
}

/// Works, if the environment says so, and does not return then.
pub(crate) fn play() {
    let Ok(job) = std::env::var(WORKER) else { return };
    let job = Job::parse(&job).expect("a job");
    let orders = Arc::new(Orders::default());
    let heard = Arc::clone(&orders);
    std::thread::spawn(move || hear(&heard));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut worker = Worker::new(job, orders);
        let (job, locks) = (worker.job.clone(), worker.locks.clone());
        tokio::select! {
            () = worker.work() => {}
            () = readers::read(&job, locks.as_ref()), if job.workload.has_readers() => {}
        }
        if let Some(locks) = &worker.locks {
            locks.drain(Duration::from_secs(3)).await;
        }
    });
    drop(runtime);
    println!("finished");
    // Stay alive: the test may signal this process before it has read that line.
    loop {
        std::thread::park();
    }
}

/// Takes orders. Ends the process when nobody gives orders any more: it must not outlive the test.
fn hear(orders: &Orders) {
    for line in std::io::stdin().lines() {
        match line.as_deref() {
            Ok("start") => orders.start.store(true, Ordering::Release),
            Ok("pause") => orders.pause.store(true, Ordering::Release),
            Ok("linger") => orders.linger.store(true, Ordering::Release),
            Ok("go") => orders.go.store(true, Ordering::Release),
            Ok("reserve") => orders.reserve.store(true, Ordering::Release),
            Ok("finish") => orders.reserve.store(false, Ordering::Release),
            _ => break,
        }
    }
    std::process::exit(1);
}

struct Worker {
    job: Job,
    locks: Option<DistributedLock>,
    clock: SystemClock,
    store: Store,
    orders: Arc<Orders>,
}

impl Worker {
    fn new(job: Job, orders: Arc<Orders>) -> Self {
        let locks = job.mode.map(|mode| {
            let builder = builder(&job.nodes).mode(mode);
            // No operator is there, and all have the same list.
            let builder = builder.ttl(job.ttl).node_timeout(job.node_timeout).restart_after_total_loss(true);
            builder.build().expect("a lock")
        });
        let store = Store::new(&job.store);
        Self { job, locks, clock: SystemClock::default(), store, orders }
    }

    async fn work(&mut self) {
        while !self.orders.start.load(Ordering::Acquire) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if let (Workload::Updates(strategy), Some(locks)) = (self.job.workload, &self.locks) {
            let memory = updater::open(&self.job.store).await.with_locks(locks.clone());
            let (pace, obey) =
                (async |number| self.pace(number).await, async || _ = self.may_write(|| false).await);
            return updater::work(&memory, strategy, (self.job.worker, self.job.operations), pace, obey)
                .await;
        }
        let first = self.store.last_operation(self.job.worker).await + 1;
        println!("from {first}");
        for number in first..=self.job.operations {
            self.pace(number).await;
            let operation = Operation { worker: self.job.worker, number };
            while !self.attempt(operation).await {}
            println!("did {number}");
        }
    }

    /// Waits before the operation of this number.
    async fn pace(&self, number: u64) {
        if number + RESERVE > self.job.operations && self.orders.reserve.load(Ordering::Acquire) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        } else if !self.job.pace.is_zero() {
            tokio::time::sleep(self.job.pace).await;
        }
    }

    /// One try of an operation; whether it is done.
    async fn attempt(&mut self, operation: Operation) -> bool {
        if self.job.workload == Workload::Transfers {
            return self.transfer(operation).await;
        }
        let Some(locks) = &self.locks else { return self.add_one(operation, None).await };
        let begun = self.clock.now();
        let acquired = match self.job.workload.has_readers() {
            true => locks.write(RESOURCE).timeout(WAIT).await.map(WriteGuard::into_inner),
            false => locks.acquire_timeout(RESOURCE, WAIT).await,
        };
        let guard = match acquired {
            Ok(guard) => guard,
            Err(error) => {
                assert!(error.is_retryable(), "{error}");
                println!("refused");
                return false;
            }
        };
        let (won, until) = (self.clock.now().as_micros(), guard.valid_until().as_micros());
        let token = guard.token().map_or(0, redfence::FencingToken::get);
        println!("won {} {token} {} {won} {until}", guard.owner().to_bits(), begun.as_micros());
        let done = self.add_one(operation, Some(&guard)).await;
        println!("end {}", self.clock.now().as_micros());
        guard.release().await;
        done
    }

    /// The critical section.
    async fn add_one(&mut self, operation: Operation, guard: Option<&LockGuard>) -> bool {
        let token = guard.and_then(|guard| guard.token());
        let Ok(seen) = self.store.read(token).await else {
            println!("fenced");
            return false;
        };
        if !self.may_write(|| guard.is_some_and(|guard| !guard.is_held())).await {
            return false;
        }
        if self.store.write(token, operation, seen).await.is_err() {
            println!("fenced");
            return false;
        }
        true
    }

    /// One try to move an amount between two accounts, which are named in any order.
    async fn transfer(&mut self, operation: Operation) -> bool {
        let mut dice = fastrand::Rng::with_seed(operation.number << 8 | operation.worker as u64);
        // Every account has its turn as the first.
        let first = (operation.number as usize + operation.worker) % ACCOUNTS;
        let names = [first, (first + dice.usize(1..ACCOUNTS)) % ACCOUNTS].map(account);
        let (amount, begun) = (dice.i64(1..1_000_000), self.clock.now());
        let guard = match &self.locks {
            None => None,
            Some(locks) => match locks.lock_all(&names).timeout(WAIT).await {
                Ok(guard) => Some(guard),
                Err(error) => {
                    assert!(error.is_retryable(), "{error}");
                    println!("refused");
                    return false;
                }
            },
        };
        if let Some(guard) = &guard {
            // Without a token or a duration: holders of different accounts are not ordered.
            let (owner, won) = (guard.leases()[0].owner().to_bits(), self.clock.now().as_micros());
            println!("won {owner} 0 {} {won} {won}", begun.as_micros());
        }
        let mut accounts = Vec::new();
        for (name, change) in names.iter().zip([-amount, amount]) {
            let token = guard.as_ref().and_then(|guard| guard.token(name));
            let Ok((balance, _)) = self.store.read_key(name, token).await else {
                println!("fenced");
                return false;
            };
            accounts.push((name, token, balance + change));
        }
        if !self.may_write(|| guard.as_ref().is_some_and(|guard| !guard.is_held())).await {
            return false;
        }
        let done = self.store.transfer(operation, &accounts).await.is_ok();
        if !done {
            println!("fenced");
        }
        done
    }

    /// The last look at the lease, and the orders around it.
    async fn may_write(&self, is_lost: impl Fn() -> bool) -> bool {
        if self.orders.linger.swap(false, Ordering::AcqRel) {
            println!("lingers");
            while !self.orders.go.swap(false, Ordering::AcqRel) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        }
        if is_lost() {
            println!("lost");
            return false;
        }
        if self.orders.pause.swap(false, Ordering::AcqRel) {
            println!("pauses");
            kill_process(getpid(), Signal::STOP).expect("a process may stop itself");
            println!("resumes");
        }
        true
    }
}
