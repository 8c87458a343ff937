//! A worker's settings, and its start and shutdown.

mod attempt;
mod backoff;
mod claiming;
mod error;
mod result_keys;
mod spending;
mod task;

use std::fmt::{self, Display};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tokio_util::sync::CancellationToken;

use super::budget::Budget;
use super::tasks::TaskQueue;
use crate::sync::Mutex;
use backoff::{DEFAULT_MAX_PAUSE, Failures};
pub use error::WorkerError;
use result_keys::ResultKeys;
pub use task::{ClaimedTask, Results};

/// A signal to the process group can kill a function's command before the runtime reports that signal. Any thread may
/// have to handle it first, and none can be asked whether it has, so a failure waits this long.
const SIGNAL_DELAY: Duration = Duration::from_millis(100);

/// Runs a function on the tasks of a queue.
///
/// The claim is renewed while the function runs, and the function is dropped if the claim is lost. Its results are
/// written in the transaction that completes the task. If it returns an error or panics, the task
/// [fails](TaskQueue::fail), and the worker goes on.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use redfence::memory::recipes::{Budget, ClaimedTask, Results, TaskQueue};
/// use redfence::memory::{InProcessStore, SharedMemory};
///
/// async fn summarize(task: ClaimedTask) -> std::io::Result<Results> {
///     let summary = task.claim.payload.to_ascii_uppercase(); // call the model here
///     task.spend(400);
///     Ok(Results::new().set(format!("summaries/{}", task.claim.task), summary))
/// }
///
/// let memory = SharedMemory::new(InProcessStore::default());
/// let budget = Budget::new(memory.clone(), "budgets/tokens");
/// budget.open(10_000).await?;
/// let queue = TaskQueue::new(memory, "summaries").max_attempts(10);
/// queue.add("q3", b"sales figures").await?;
///
/// assert_eq!(queue.worker("worker-1").budget(&budget, 1_000).run(summarize).await?, 1);
/// assert_eq!(budget.account().await?.spent, 400);
/// # Ok(()) }
/// ```
#[must_use = "a worker does nothing until it is run"]
pub struct Worker {
    settings: Settings,
    shutdown: BoxFuture<'static, ()>,
}

#[derive(Debug)]
struct Settings {
    queue: TaskQueue,
    holder: String,
    ttl: Duration,
    max_hold: Duration,
    budget: Option<(Budget, u64)>,
    max_pause: Duration,
    forever: bool,
    concurrency: usize,
    grace: Duration,
    /// Zero without a shutdown to wait for.
    signal_delay: Duration,
    /// Ends the claiming of tasks.
    stop: CancellationToken,
    /// Drops the running functions.
    interrupt: CancellationToken,
    result_keys: Mutex<ResultKeys>,
    failures: Mutex<Failures>,
}

impl TaskQueue {
    /// A worker that claims this queue's tasks under the name `holder`.
    pub fn worker(&self, holder: impl Into<String>) -> Worker {
        let settings = Settings {
            queue: self.without_idempotency_key().respect_backoff(),
            holder: holder.into(),
            ttl: Duration::from_secs(60),
            max_hold: self.max_hold,
            budget: None,
            max_pause: DEFAULT_MAX_PAUSE,
            forever: false,
            concurrency: 1,
            grace: Duration::ZERO,
            signal_delay: Duration::ZERO,
            stop: CancellationToken::new(),
            interrupt: CancellationToken::new(),
            result_keys: Mutex::default(),
            failures: Mutex::default(),
        };
        Worker { settings, shutdown: std::future::pending().boxed() }
    }
}

impl Worker {
    /// Sets how soon the task is free again if this worker dies. Default: 60 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.settings.ttl = ttl;
        self
    }

    /// Limits one run of the function. It is then dropped, its task fails with that reason, and its whole reservation
    /// is charged. Default: the [queue's](TaskQueue::max_hold), which is 24 hours.
    pub fn max_hold(mut self, max_hold: Duration) -> Self {
        self.settings.max_hold = max_hold;
        self
    }

    /// Works on this many tasks at once, at least one. The functions share the tokio task that polls the worker, so
    /// they must not block. Default: 1.
    pub fn concurrency(mut self, concurrency: usize) -> Self {
        self.settings.concurrency = concurrency.max(1);
        self
    }

    /// Lets the running functions finish for this long after the [shutdown](Self::stop_on). Default: zero.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.settings.grace = grace;
        self
    }

    /// Reserves `amount` before each run, and charges what the function [states](ClaimedTask::spend). While too
    /// little is left, the worker logs a warning and waits. The reservation is [tied](Budget::for_claim) to the claim.
    ///
    /// After two different tasks have failed in a row, the worker pauses for 1 s. Each further one doubles that, up to
    /// the [maximum](Self::max_pause), so that an outage of the model does not drain the budget. A failure does not
    /// count if the function has made it [permanent](Results::failed_permanently), or if that task also failed before
    /// this worker last completed one.
    pub fn budget(mut self, budget: &Budget, amount: u64) -> Self {
        self.settings.budget = Some((budget.clone(), amount));
        self
    }

    /// Limits the pause of a worker with a [budget](Self::budget) whose tasks keep failing. Zero turns the pause off.
    /// Default: 60 s.
    pub fn max_pause(mut self, max_pause: Duration) -> Self {
        self.settings.max_pause = max_pause;
        self
    }

    /// Waits for new tasks, instead of returning when none is open.
    pub fn forever(mut self) -> Self {
        self.settings.forever = true;
        self
    }

    /// Stops when `shutdown` completes, as `tokio::signal::ctrl_c()` does. After any [grace period](Self::grace), a
    /// running function is dropped, and its task is given back without using an attempt. So is the task of a function
    /// that fails in that period or up to 100 ms before it, because the same signal may have killed its command.
    pub fn stop_on(mut self, shutdown: impl Future + Send + 'static) -> Self {
        self.shutdown = shutdown.map(drop).boxed();
        self.settings.signal_delay = SIGNAL_DELAY;
        self
    }

    /// Works until no task is open, and returns how many this worker has completed.
    ///
    /// # Errors
    /// [`WorkerError`] if the queue or the budget cannot be used. An outage of the store is only logged.
    pub async fn run<F, E>(self, work: impl FnMut(ClaimedTask) -> F) -> Result<u64, WorkerError>
    where
        F: Future<Output = Result<Results, E>>,
        E: Display,
    {
        let Self { settings, shutdown } = self;
        // It is held only while the function creates its future.
        let work = Mutex::new(work);
        let call = |task: ClaimedTask| work.lock()(task);
        let mut loops = Vec::new();
        for _ in 0..settings.concurrency {
            loops.push(settings.run(&call));
        }
        let mut working = std::pin::pin!(join_all(loops));
        tokio::select! {
            biased;
            () = settings.shut_down_after(shutdown) => {}
            ended = &mut working => return ended.into_iter().sum(),
        }
        working.await.into_iter().sum()
    }
}

impl Settings {
    async fn shut_down_after(&self, shutdown: BoxFuture<'static, ()>) {
        shutdown.await;
        self.stop.cancel();
        if !self.grace.is_zero() {
            self.queue.memory.clock.sleep(self.grace).await;
        }
        self.interrupt.cancel();
    }
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.settings, f)
    }
}
