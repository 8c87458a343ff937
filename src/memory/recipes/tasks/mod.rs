//! A task queue in which each task is completed once.
//!
//! A claim expires, so that the task of a dead worker is claimed again. Expiry alone is unsafe: work that
//! outlasts its claim runs twice, and both results count (lobehub/lobehub#16821). Each claim of a task
//! therefore has a larger number than the last, and a completion under an older number is rejected, however
//! late it arrives. So is a write to the queue's memory through [`TaskQueue::fenced`].

mod candidates;
mod choices;
mod completion;
mod execution;
mod failures;
mod fenced;
mod floors;
mod guard;
mod index;
mod inspection;
mod listing;
mod migration;
mod migration_progress;
mod old;
mod plan;
mod reads;
mod record;
mod renewal;
mod repair;
mod request;
mod status;
mod waiters;
mod waiting;

use std::num::NonZeroU32;
use std::time::{Duration, SystemTime};

use super::json::FormError;
use crate::memory::{RESERVED, SharedMemory, StoreError, UpdateError};
use crate::proto::FencingToken;
use crate::proto::redlock::LostReason;
pub(super) use choices::Choices;
pub use completion::Completion;
pub use guard::ClaimGuard;
pub use inspection::queue_names;
pub use listing::{OpenTask, OpenTasks};
pub(super) use migration_progress::MigrationProgress;
pub(super) use reads::ReadsByClaim;
pub use reads::has_only_expired;
use record::{ClaimAction, Index};
pub use repair::repair_queues;
use request::{Outcome, Request};
pub use status::{TaskState, TaskStatus};
pub(super) use waiters::Waiters;
#[doc(hidden)]
pub use waiting::Claimed;

/// A queue of tasks in a shared memory. Its keys are separate from values and from other queues.
/// Tasks are claimed in roughly the order in which they became free. A [`worker`](Self::worker) makes the calls
/// below for you.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), redfence::memory::recipes::TaskError> {
/// use std::time::Duration;
/// use redfence::memory::recipes::TaskQueue;
/// use redfence::memory::{InProcessStore, SharedMemory};
///
/// let queue = TaskQueue::new(SharedMemory::new(InProcessStore::default()), "ingest");
/// assert!(queue.add("report-7", b"https://example.org/7").await?);
/// assert!(!queue.add("report-7", b"again").await?, "the task exists");
/// let claim = queue.claim("agent-1", Duration::from_secs(60)).await?.expect("a task");
/// assert!(queue.claim("agent-2", Duration::from_secs(60)).await?.is_none());
/// queue.complete(&claim).await?;
/// assert!(!queue.add("report-7", b"again").await?, "a completed task keeps its name");
/// # Ok(()) }
/// ```
///
/// A custom store needs transactions for idempotency keys, results and writes under a claim. It cannot tell an expired
/// value from a removed one, so it refuses a claim's write after either. A task's keys exceed `QUEUE/TASK` by up to 80
/// bytes.
#[derive(Clone, Debug)]
pub struct TaskQueue {
    pub(super) memory: SharedMemory,
    pub(super) name: String,
    prefix: String,
    max_attempts: Option<NonZeroU32>,
    pub(super) max_hold: Duration,
    idempotency_key: Option<Vec<u8>>,
    wait: Option<waiters::WaitOptions>,
}

/// A worker's right to work on one task, until the claim expires.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct Claim {
    /// The name of the task.
    pub task: String,
    /// The payload it was added with.
    pub payload: Vec<u8>,
    /// The claim's number: one more than that of the task's previous claim. It starts at 1, or after a
    /// [purge](TaskQueue::purge) above every number that the name may have had. It does not count
    /// [attempts](ClaimGuard::attempt).
    pub number: u32,
}

/// The number of unfinished tasks. It is not a snapshot: a task that changes may be counted twice.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct TaskCounts {
    /// The number of tasks that are waiting or claimed.
    pub open: usize,
    /// The number of tasks that have used up their attempts.
    pub dead: usize,
}

/// A task whose last allowed claim expired or was given back, or that has failed permanently.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct DeadTask {
    /// The name of the task.
    pub task: String,
    /// The payload it was added with.
    pub payload: Vec<u8>,
    /// How often it was claimed, apart from [interrupted](TaskQueue::interrupt) claims.
    pub attempts: u32,
    /// Why its last attempt failed, if that is known.
    pub error: Option<String>,
    /// When it died.
    pub since: SystemTime,
}

/// One page of dead tasks, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct DeadTasks {
    /// The tasks on this page.
    pub tasks: Vec<DeadTask>,
    /// The cursor of the next page, if there is one.
    pub next: Option<String>,
}

/// The result of one purge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Purged {
    /// How many tasks were deleted.
    pub purged: usize,
    /// Whether another call may delete more.
    pub more: bool,
}

/// Why a queue call failed. See [outcomes](super#outcomes) for whether it was applied.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TaskError {
    /// The claim has ended, and the task was claimed again or completed. Discard the work.
    #[error("claim {number} of task {task:?} has ended: it was claimed again, or is done")]
    Stale {
        /// The name of the task.
        task: String,
        /// The claim's number.
        number: u32,
    },
    /// A task's key holds other data.
    #[error(transparent)]
    Form(#[from] FormError),
    /// The update of the store failed.
    #[error(transparent)]
    Memory(Box<UpdateError>),
    /// The idempotency key was already used for a different request.
    #[error("this idempotency key was used for a different request; use a new key for each request")]
    KeyReused,
    /// A [`ClaimGuard`] could not be renewed in time or reached its maximum hold, so another worker may
    /// have the task.
    #[error("claim {number} of task {task:?} was lost ({reason}) and the work was stopped")]
    Lost {
        /// The name of the task.
        task: String,
        /// The claim's number.
        number: u32,
        /// Why the claim was lost.
        reason: LostReason,
    },
    /// A result's key has another version than expected. Nothing was written, and the claim continues.
    #[error("{key:?} now has version {version}, so no result was written and the task is not completed")]
    Conflict {
        /// The key of the result.
        key: String,
        /// Its current version.
        version: u64,
    },
    /// A lock holder has reserved the key of a [yielding](crate::memory::Put::yielding) result. Otherwise as `Conflict`. An
    /// identical call with the same idempotency key is refused too, so repeat it with a new one.
    #[error("a lock holder is updating {key:?}, so no result was written and the task is not completed")]
    Reserved {
        /// The key of the result.
        key: String,
    },
    /// A result's key has seen a larger fencing token, or the token is [stale](crate::memory::Put::under).
    /// Otherwise as `Conflict`.
    #[error(
        "{key:?} has seen the newer token {seen}, or has changed since this token read it, so nothing was \
         written and the task is not completed"
    )]
    Fenced {
        /// The key of the result.
        key: String,
        /// The largest token seen.
        seen: FencingToken,
    },
    /// A result would replace a [budget](super::Budget). Otherwise as `Conflict`.
    #[error(
        "{key:?} is a budget, so no result was written and the task is not completed; result keys are global, so \
         use another one"
    )]
    ReplacesBudget {
        /// The key of the result.
        key: String,
    },
}

impl From<UpdateError<Self>> for TaskError {
    fn from(error: UpdateError<Self>) -> Self {
        match error.split() {
            Ok(own) => own,
            Err(memory) => Self::Memory(Box::new(memory)),
        }
    }
}

impl From<StoreError> for TaskError {
    fn from(error: StoreError) -> Self {
        Self::Memory(Box::new(error.into()))
    }
}

impl TaskError {
    fn memory(error: UpdateError) -> Self {
        Self::Memory(Box::new(error))
    }
}

impl TaskQueue {
    /// Returns a handle to the queue `name`.
    pub fn new(memory: SharedMemory, name: impl AsRef<str>) -> Self {
        let name = name.as_ref();
        // With the length in front, no queue's prefix is the beginning of another's.
        let prefix = format!("{RESERVED}tasks/{}:{name}/", name.len());
        let max_hold = Duration::from_hours(24);
        Self {
            memory,
            name: name.to_owned(),
            prefix,
            max_attempts: None,
            max_hold,
            idempotency_key: None,
            wait: None,
        }
    }

    /// Limits each task added through this handle to this many claims, at least one. A task is dead
    /// once its last claim expires or is given back. Default: no limit.
    pub fn max_attempts(mut self, max_attempts: u32) -> Self {
        self.max_attempts = NonZeroU32::new(max_attempts.max(1));
        self
    }

    /// A handle for one call that is safe to repeat: `queue.idempotent("call-7").complete(&claim)`.
    /// See [idempotency keys](super#idempotency-keys).
    pub fn idempotent(&self, key: impl AsRef<[u8]>) -> Self {
        Self { idempotency_key: Some(key.as_ref().to_vec()), ..self.clone() }
    }

    /// Adds a task. Returns false if a task of this name was added before and has not been purged.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn add(&self, task: impl AsRef<str>, payload: impl AsRef<[u8]>) -> Result<bool, TaskError> {
        self.add_after(task.as_ref(), payload.as_ref(), Duration::ZERO).await
    }

    /// Like [`add`](Self::add), for a task that can be claimed only after `delay`.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn add_after(
        &self,
        task: impl AsRef<str>,
        payload: impl AsRef<[u8]>,
        delay: Duration,
    ) -> Result<bool, TaskError> {
        let task = task.as_ref();
        let payload = payload.as_ref();
        let request = Request::Add { task, max_attempts: self.max_attempts, delay };
        let added = self.call(request, payload).await?.0 == Outcome::Done;
        if !added {
            metered!(duplicate("task"));
        }
        Ok(added)
    }

    /// Claims a free task for the duration `lease`, or returns `None` if there is none. A task is free
    /// if it has no claim, or if its claim has expired by this machine's wall clock.
    ///
    /// With a wrong clock, two workers can run one task, but only the latest claim can complete it.
    /// Guard the worker's writes with [`fenced`](Self::fenced). The claim is not renewed; see
    /// [`acquire`](Self::acquire).
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn claim(&self, holder: impl AsRef<str>, lease: Duration) -> Result<Option<Claim>, TaskError> {
        Ok(self.claim_timed(holder.as_ref(), lease).await?.map(|(claim, _)| claim))
    }

    /// Completes a task. Its payload is deleted; its name is kept until it is purged.
    ///
    /// # Errors
    /// [`TaskError::Stale`] if the task has been claimed again. Discard the work in that case.
    pub async fn complete(&self, claim: &Claim) -> Result<(), TaskError> {
        self.apply_action(claim, ClaimAction::Complete).await
    }

    /// Gives back a task whose work has failed. Claims that [wait](Self::wait) pass it over for 1 s after its
    /// first attempt, and twice as long after each further one, up to a minute. Other claims ignore the
    /// backoff.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn back_off(&self, claim: &Claim) -> Result<(), TaskError> {
        self.apply_action(claim, ClaimAction::BackOff).await
    }

    /// Gives a task back. It goes to the end of the queue, or is dead if it has no attempt left.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn give_back(&self, claim: &Claim) -> Result<(), TaskError> {
        self.apply_action(claim, ClaimAction::GiveBack).await
    }

    /// Like [`give_back`](Self::give_back), but the task can be claimed again only after `delay`.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn give_back_after(&self, claim: &Claim, delay: Duration) -> Result<(), TaskError> {
        self.apply_action(
            claim,
            if delay.is_zero() { ClaimAction::GiveBack } else { ClaimAction::GiveBackAfter(delay) },
        )
        .await
    }

    /// Makes a claim last for at least `lease`, counted from now. It never shortens the claim.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn extend(&self, claim: &Claim, lease: Duration) -> Result<(), TaskError> {
        self.apply_action(claim, ClaimAction::Extend(lease)).await
    }

    /// Counts the tasks that are waiting or claimed.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn open_tasks(&self) -> Result<usize, TaskError> {
        Ok(self.counts().await?.open)
    }

    /// Counts the open and the dead tasks.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn counts(&self) -> Result<TaskCounts, TaskError> {
        self.prepare().await?;
        self.count_entries().await
    }

    /// Counts the completed tasks that were not purged.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn completed_tasks(&self) -> Result<usize, TaskError> {
        self.prepare().await?;
        Ok(self.count(Index::Done).await?)
    }

    /// Lists dead tasks: at most `limit`, and fewer once their payloads reach 16 MiB. `after` is
    /// [`DeadTasks::next`] of the previous page.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails or `after` is not a cursor.
    pub async fn dead_tasks(&self, after: Option<&str>, limit: usize) -> Result<DeadTasks, TaskError> {
        self.prepare().await?;
        self.list_dead(after, limit).await
    }

    /// Puts a dead task back with as many attempts as it had at first. Returns false if it is not dead.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn retry(&self, task: impl AsRef<str>) -> Result<bool, TaskError> {
        let task = task.as_ref();
        Ok(self.call(Request::Retry { task }, &[]).await?.0 == Outcome::Done)
    }

    /// Deletes up to 100 tasks that were completed at least `age` ago. Repeat while [`Purged::more`].
    ///
    /// A purged name can be added again. Its claim numbers then continue above the old ones, so an old claim
    /// stays stale. The store remembers about 65,000 purged names for that, and a common floor for all earlier
    /// ones, which also applies to new names.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn purge(&self, age: Duration) -> Result<Purged, TaskError> {
        self.purge_from(Index::Done, age).await
    }

    /// Like [`purge`](Self::purge), for dead tasks.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn purge_dead(&self, age: Duration) -> Result<Purged, TaskError> {
        self.purge_from(Index::Dead, age).await
    }

    async fn purge_from(&self, index: Index, age: Duration) -> Result<Purged, TaskError> {
        Ok(match self.call(Request::Purge { index, age }, &[]).await?.0 {
            Outcome::Purged { purged, more } => Purged { purged, more },
            _ => Purged { purged: 0, more: false },
        })
    }

    fn now(&self) -> u64 {
        self.memory.clock.unix_micros()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::collections::BTreeMap;

    use super::super::super::InProcessStore;
    use super::*;

    const LONG_TTL: Duration = Duration::from_secs(3600);

    fn queue() -> TaskQueue {
        TaskQueue::new(SharedMemory::new(InProcessStore::default()), "q")
    }

    #[tokio::test]
    async fn every_task_is_claimed_and_completed_once() {
        let queue = queue();
        for number in 0..200 {
            assert!(queue.add(&number.to_string(), b"work").await.unwrap());
        }
        let mut workers = tokio::task::JoinSet::new();
        for worker in 0..8 {
            let queue = queue.clone();
            workers.spawn(async move {
                let mut done = Vec::new();
                while let Some(claim) = queue.claim(&worker.to_string(), LONG_TTL).await.unwrap() {
                    tokio::task::yield_now().await;
                    queue.complete(&claim).await.unwrap();
                    done.push(claim.task);
                }
                done
            });
        }
        let mut times = BTreeMap::new();
        for task in workers.join_all().await.into_iter().flatten() {
            *times.entry(task).or_insert(0) += 1;
        }
        assert_eq!(times.len(), 200);
        assert!(times.values().all(|&times| times == 1), "{times:?}");
        assert_eq!(queue.open_tasks().await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_superseded_claim_is_refused() {
        let queue = queue();
        queue.add("one", b"work").await.unwrap();
        // This claim expires at once, like that of a paused or slow worker.
        let slow = queue.claim("slow", Duration::ZERO).await.unwrap().unwrap();
        let other = queue.claim("other", LONG_TTL).await.unwrap().unwrap();
        assert_eq!((slow.number, other.number, &other.task), (1, 2, &slow.task));
        for refused in
            [queue.complete(&slow).await, queue.extend(&slow, LONG_TTL).await, queue.give_back(&slow).await]
        {
            assert_matches!(refused, Err(TaskError::Stale { number: 1, .. }));
        }
        queue.complete(&other).await.unwrap();
        assert_matches!(queue.complete(&other).await, Err(TaskError::Stale { .. }));
        assert_matches!(queue.complete(&slow).await, Err(TaskError::Stale { .. }));
    }

    #[tokio::test]
    async fn an_expired_claim_is_valid_until_the_task_is_claimed_again() {
        let queue = queue();
        queue.add("one", b"work").await.unwrap();
        let slow = queue.claim("slow", Duration::ZERO).await.unwrap().unwrap();
        queue.extend(&slow, LONG_TTL).await.unwrap();
        assert!(queue.claim("other", LONG_TTL).await.unwrap().is_none());
        queue.give_back(&slow).await.unwrap();
        assert_matches!(queue.complete(&slow).await, Err(TaskError::Stale { .. }), "it was given back");
        assert_eq!(queue.claim("other", LONG_TTL).await.unwrap().unwrap().number, 2);
    }
}
