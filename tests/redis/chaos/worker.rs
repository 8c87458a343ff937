//! This binary as a worker process, which repeatedly increments the counter under the lock.
//!
//! It reports one event per line on stdout, and reads commands from stdin. After a kill, its replacement
//! reads the last applied operation from the store and continues with the next.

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

pub(crate) const WORKERS: usize = 3;

/// The environment variable that carries a worker's [`Job`].
pub(crate) const JOB_VAR: &str = "REDFENCE_CHAOS_WORKER";

pub(crate) const LOCK_NAME: &str = "chaos/counter";

/// Operations that a worker stretches over ten seconds while faults are still to come.
const RESERVED_OPERATIONS: u64 = 100;

/// How long one acquisition waits.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);

/// A lock builder for Redis nodes, or for one PostgreSQL server.
pub(crate) fn builder(urls: &[String]) -> LockBuilder {
    match urls {
        [url] if url.starts_with("postgres://") => DistributedLock::builder().postgres(url),
        _ => DistributedLock::builder().nodes(urls),
    }
}

/// The configuration of a worker.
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
    /// Encodes the job for the environment variable.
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

/// The pending commands from stdin.
#[derive(Debug, Default)]
struct Commands {
    /// Begin the work. All earlier commands have been read by then.
    start: AtomicBool,
    /// Stop this process between the next check of the lease and the write.
    pause: AtomicBool,
    /// Wait between the next read and the check of the lease, until `go` is set.
    linger: AtomicBool,
    go: AtomicBool,
    /// Do the last [`RESERVED_OPERATIONS`] operations slowly, because faults are still to come.
    reserve: AtomicBool,
}

/// In a worker process, runs the job and never returns. Otherwise does nothing.
pub(crate) fn run_if_worker() {
    let Ok(job) = std::env::var(JOB_VAR) else { return };
    let job = Job::parse(&job).expect("a job");
    let commands = Arc::new(Commands::default());
    let reader_commands = Arc::clone(&commands);
    std::thread::spawn(move || read_commands(&reader_commands));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut worker = Worker::new(job, commands);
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

/// Reads commands. Exits when stdin closes, so that the worker does not outlive the test.
fn read_commands(commands: &Commands) {
    for line in std::io::stdin().lines() {
        match line.as_deref() {
            Ok("start") => commands.start.store(true, Ordering::Release),
            Ok("pause") => commands.pause.store(true, Ordering::Release),
            Ok("linger") => commands.linger.store(true, Ordering::Release),
            Ok("go") => commands.go.store(true, Ordering::Release),
            Ok("reserve") => commands.reserve.store(true, Ordering::Release),
            Ok("finish") => commands.reserve.store(false, Ordering::Release),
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
    commands: Arc<Commands>,
}

impl Worker {
    fn new(job: Job, commands: Arc<Commands>) -> Self {
        let locks = job.mode.map(|mode| {
            let builder = builder(&job.nodes).mode(mode);
            // Recover from a total loss without an operator. That is safe because all workers list the same
            // nodes.
            let builder = builder.ttl(job.ttl).node_timeout(job.node_timeout).restart_after_total_loss(true);
            builder.build().expect("a lock")
        });
        let store = Store::new(&job.store);
        Self { job, locks, clock: SystemClock::default(), store, commands }
    }

    async fn work(&mut self) {
        while !self.commands.start.load(Ordering::Acquire) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if let (Workload::Updates(strategy), Some(locks)) = (self.job.workload, &self.locks) {
            let memory = updater::open(&self.job.store).await.with_locks(locks.clone());
            let (pace, run_commands) =
                (async |number| self.pace(number).await, async || _ = self.may_write(|| false).await);
            return updater::work(
                &memory,
                strategy,
                (self.job.worker, self.job.operations),
                pace,
                run_commands,
            )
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
        if number + RESERVED_OPERATIONS > self.job.operations && self.commands.reserve.load(Ordering::Acquire)
        {
            tokio::time::sleep(Duration::from_millis(100)).await;
        } else if !self.job.pace.is_zero() {
            tokio::time::sleep(self.job.pace).await;
        }
    }

    /// Attempts an operation once, and returns whether it was applied.
    async fn attempt(&mut self, operation: Operation) -> bool {
        if self.job.workload == Workload::Transfers {
            return self.transfer(operation).await;
        }
        let Some(locks) = &self.locks else { return self.add_one(operation, None).await };
        let begun = self.clock.now();
        let acquired = match self.job.workload.has_readers() {
            true => locks
                .write(LOCK_NAME)
                .auto_extend(false)
                .timeout(ACQUIRE_TIMEOUT)
                .await
                .map(WriteGuard::into_inner),
            false => locks.lock(LOCK_NAME).auto_extend(false).timeout(ACQUIRE_TIMEOUT).await,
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
        let mut rng = fastrand::Rng::with_seed(operation.number << 8 | operation.worker as u64);
        // Rotate the first account, so that all are used.
        let first = (operation.number as usize + operation.worker) % ACCOUNTS;
        let names = [first, (first + rng.usize(1..ACCOUNTS)) % ACCOUNTS].map(account);
        let (amount, begun) = (rng.i64(1..1_000_000), self.clock.now());
        let guard = match &self.locks {
            None => None,
            Some(locks) => match locks.lock_all(&names).auto_extend(false).timeout(ACQUIRE_TIMEOUT).await {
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

    /// Checks the lease before the write, and executes a pending `linger` or `pause` command.
    async fn may_write(&self, is_lost: impl Fn() -> bool) -> bool {
        if self.commands.linger.swap(false, Ordering::AcqRel) {
            println!("lingers");
            while !self.commands.go.swap(false, Ordering::AcqRel) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        }
        if is_lost() {
            println!("lost");
            return false;
        }
        if self.commands.pause.swap(false, Ordering::AcqRel) {
            println!("pauses");
            kill_process(getpid(), Signal::STOP).expect("a process may stop itself");
            println!("resumes");
        }
        true
    }
}
