//! One candidate and its terms.

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::lease::error::{AcquireError, ConfigError};
use crate::lease::{Lease, ReleaseReport};
use crate::lock::{LockGuard, LockRequest};
use crate::proto::FencingToken;
use crate::proto::memory::Fence;
use crate::proto::primitives::leadership::{Candidacy, Input, Step};

pub(super) const CLASSIC_MODE_ERROR: ConfigError =
    ConfigError::Unsupported { what: "leader election in classic mode", backend: "redlock" };

/// A participant in an [`Election`](super::Election), for programs that run their own loop.
///
/// Dropping it ends its term and releases the lock in the background, without waiting for the term's tasks.
///
/// ```no_run
/// # async fn example(locks: redfence::DistributedLock) -> Result<(), redfence::AcquireError> {
/// let mut candidate = locks.election("scheduler").candidate("10.0.0.5:8080")?;
/// loop {
///     let term = candidate.campaign().await?;
///     println!("leading with token {}", term.token());
///     term.ended().await;
/// }
/// # }
/// ```
#[derive(Debug)]
#[must_use = "dropping the candidate ends its term"]
pub struct Candidate {
    request: LockRequest,
    machine: Candidacy,
    held: Option<(LockGuard, Term)>,
}

impl Candidate {
    pub(super) fn new(request: LockRequest) -> Self {
        Self { request, machine: Candidacy::default(), held: None }
    }

    /// Waits until this candidate leads, also through outages. Returns the current term if there is one.
    ///
    /// After a term has ended, it first waits for that term's [tasks](Term::tasks).
    ///
    /// Cancel-safe: dropping the future leaves the queue.
    ///
    /// # Errors
    /// An error that is not [retryable](AcquireError::is_retryable), or the last attempt's error after the
    /// election's [timeout](super::Election::timeout).
    pub async fn campaign(&mut self) -> Result<Term, AcquireError> {
        self.machine.handle(Input::Campaign);
        loop {
            let input = match (self.machine.step(), &self.held) {
                (Step::Acquire, _) => self.acquire().await?,
                (Step::Lead, Some((guard, term))) if guard.is_held() => return Ok(term.clone()),
                (Step::Lead, _) => Input::Lost,
                _ => self.end_term_step().await.0,
            };
            self.machine.handle(input);
        }
    }

    /// Ends the term, waits for its [tasks](Term::tasks), and releases the lock, which wakes the next
    /// candidate. Returns the outcome of the release, or `None` if there was nothing to release.
    ///
    /// The lock is extended until the tasks have ended. If the future is dropped before that, the next
    /// call of `resign` or [`campaign`](Self::campaign) continues.
    pub async fn resign(&mut self) -> Option<ReleaseReport> {
        self.machine.handle(Input::Resign);
        let mut released = None;
        while self.machine.step() != Step::Idle {
            let (input, report) = self.end_term_step().await;
            self.machine.handle(input);
            released = report;
        }
        released
    }

    /// Ends the term without a release, for work that cannot be stopped. The lock stays held until its TTL
    /// ends.
    pub fn keep(self) {
        if let Some((guard, term)) = self.held {
            term.stop.cancel();
            guard.keep();
        }
    }

    async fn acquire(&mut self) -> Result<Input, AcquireError> {
        let guard = self.request.clone().acquire().await?;
        let (token, fence) = guard.token().zip(guard.fence()).ok_or(CLASSIC_MODE_ERROR)?;
        let lease = guard.lease().clone();
        let stop = guard.cancellation_token();
        let valid = lease.is_held();
        self.held = Some((guard, Term { lease, token, fence, stop, tasks: TaskTracker::new() }));
        Ok(Input::Granted { valid })
    }

    /// Performs [`Step::StopWork`] or [`Step::Release`].
    async fn end_term_step(&mut self) -> (Input, Option<ReleaseReport>) {
        if self.machine.step() == Step::StopWork {
            if let Some((_, term)) = &self.held {
                term.stop.cancel();
                term.tasks.close();
                term.tasks.wait().await;
            }
            return (Input::WorkEnded, None);
        }
        match self.held.take() {
            Some((guard, _)) => (Input::Released, Some(guard.release().await)),
            None => (Input::Released, None),
        }
    }
}

/// One period of leadership. Clones refer to the same term, and keeping one does not prolong it.
#[derive(Clone, Debug)]
pub struct Term {
    lease: Lease,
    token: FencingToken,
    fence: Fence,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Term {
    /// The fencing token, which is larger than that of every earlier term. A leader can be paused beyond its
    /// term, so pass the token to every read and write.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// The token with its back end and election name, for a store.
    pub fn fence(&self) -> Fence {
        self.fence.clone()
    }

    /// The lease behind the term, with its deadline and the reason for a loss.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Whether the lease is valid and the candidate has not begun to resign. It reads only the local clock.
    pub fn is_leading(&self) -> bool {
        self.lease.is_held() && !self.stop.is_cancelled()
    }

    /// Waits until the lease is lost or the candidate begins to resign.
    pub async fn ended(&self) {
        self.stop.run_until_cancelled(self.lease.lost()).await;
    }

    /// A new token that is cancelled when the term ends. Cancelling it does not end the term.
    pub fn cancellation_token(&self) -> CancellationToken {
        self.stop.child_token()
    }

    /// Spawn the term's tasks and blocking work here. The candidate neither releases the lock nor starts
    /// another term until they have ended, so they must stop when the term [ends](Self::ended).
    pub fn tasks(&self) -> &TaskTracker {
        &self.tasks
    }
}
