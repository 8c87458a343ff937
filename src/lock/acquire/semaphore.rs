//! Acquires one permit of a semaphore (`R18`), on any back end.

use std::time::Duration;

use futures_util::future::{BoxFuture, select_all};
use tokio::sync::mpsc;

use super::LockRequest;
use crate::backend::{AcquireOptions, Backend, LatestError, Precedence, Wait, WaitFor, Waiting};
use crate::lease::clock::until;
use crate::lease::error::{AcquireError, ConfigError};
use crate::lock::guard::LockGuard;
use crate::lock::handle::DistributedLock;
use crate::proto::Timestamp;
use crate::proto::primitives::semaphore::{Advice, Size, Survey, permit_name, queue_name};
use crate::proto::wait::retry::Backoff;

/// Collisions after which a caller that may wait joins the queue.
const DIRECT_TRIES: u32 = 3;

/// Reads after which a caller that does not wait stops yielding to a waiter, which may be paused.
const MAX_YIELDS: u32 = 16;

/// Reads after which a caller that does not wait reports that the semaphore is full.
const MAX_READS: u32 = 48;

/// Pauses between those reads.
const PAUSE: Backoff = Backoff { initial: Duration::from_millis(2), max: Duration::from_millis(64) };

impl DistributedLock {
    /// Prepares the acquisition of one of `permits` permits, from 1 to 1024: at most that many holders
    /// run at once. Waiters are served in order.
    ///
    /// Each permit is an ordinary lock named `NAME/permit-INDEX`, so the guard has a token, can be extended,
    /// and reports its loss. Tokens are comparable only within one [permit](crate::Lease::permit). All
    /// clients must pass the same number, or they get [`AcquireError::PermitsMismatch`].
    ///
    /// Waiting processes are admitted one at a time, at about three round trips each. Each also admits its
    /// own next waiters, to up to three quarters of the free permits. If the first waiter dies or is paused,
    /// the others wait until its lock `NAME/permit-queue` expires, and it loses its precedence. A call that
    /// does not wait takes a free permit after about half a second even then.
    ///
    /// ```no_run
    /// # async fn example(locks: redfence::DistributedLock) -> Result<(), redfence::lock::RunError> {
    /// locks.semaphore("models/large", 4).run(|lease| async move {
    ///     println!("calling the model with permit {:?}", lease.permit());
    /// })
    /// .await
    /// # }
    /// ```
    pub fn semaphore(&self, name: impl AsRef<str>, permits: u32) -> LockRequest {
        LockRequest { permits: Some(permits), ..self.lock(name.as_ref()) }
    }
}

/// One acquisition of a permit.
struct PermitAcquisition<'a> {
    request: &'a LockRequest,
    backend: &'a Backend,
    size: Size,
    /// Has the semaphore's name as its lock name.
    options: AcquireOptions,
    started: Timestamp,
    reads: u32,
}

impl LockRequest {
    pub(super) fn permit(&self, permits: u32, waits: bool) -> BoxFuture<'_, Result<LockGuard, AcquireError>> {
        Box::pin(async move {
            let size = Size::new(permits).ok_or(ConfigError::Permits { given: permits, max: Size::MAX })?;
            let backend = &self.locks.inner.backend;
            let started = backend.clock().now();
            let waits = waits && self.max_attempts != Some(1);
            let deadline = if waits { self.timeout.map(|timeout| started + timeout) } else { None };
            self.locks.check_derived(&self.lock_name, &queue_name(&self.lock_name))?;
            let options = AcquireOptions {
                deadline,
                latest_error: LatestError::new(),
                size: Some(size),
                ..self.options()?
            };
            let mut acquisition =
                PermitAcquisition { request: self, backend, size, options, started, reads: 0 };
            let acquired = if waits { acquisition.wait().await } else { acquisition.try_once().await };
            acquired.map_err(|error| acquisition.explain(error))
        })
    }
}

impl PermitAcquisition<'_> {
    async fn try_once(&mut self) -> Result<LockGuard, AcquireError> {
        while self.reads < MAX_READS {
            match self.read(self.reads >= MAX_YIELDS).await?.0 {
                Advice::Take(index) => match self.backend.try_once(&self.permit(index)).await {
                    Err(AcquireError::Contended { .. }) => {}
                    taken => return taken.map(LockGuard::new),
                },
                Advice::Yield(_) => {
                    self.backend
                        .clock()
                        .sleep(PAUSE.delay(self.reads, self.backend.entropy().chance()))
                        .await;
                }
                Advice::Full | Advice::Mismatch(_) => break,
            }
        }
        Err(self.full())
    }

    async fn wait(&mut self) -> Result<LockGuard, AcquireError> {
        let name = queue_name(&self.request.lock_name);
        while self.reads < DIRECT_TRIES && self.request.locks.inner.local_queues.is_empty(&name) {
            let (Advice::Take(index), _) = self.read(false).await? else {
                self.options.latest_error.set(self.full());
                break;
            };
            match self.take(index, Wait::No).await {
                Err(error @ AcquireError::Contended { .. }) => self.options.latest_error.set(error),
                Err(error) if error.is_retryable() => {
                    self.options.latest_error.set(error);
                    break;
                }
                taken => return taken,
            }
        }
        let queue = self.queue(&name);
        let waiter = queue.waiter();
        let (sender, mut offers) = mpsc::channel(1);
        waiter.iter().for_each(|waiter| waiter.accept_offers(self.size, sender.clone()));
        let mut queuing = std::pin::pin!(async { queue.wait_in_queue({ waiter }.as_mut()).await });
        let first = loop {
            tokio::select! {
                biased;
                Some(index) = offers.recv() => if let Ok(guard) = self.take(index, Wait::No).await {
                    return Ok(guard);
                },
                first = &mut queuing => break first,
            }
        };
        let _first = first.map_err(|error| match error {
            // Report a full semaphore instead, because the queue lock's remaining TTL says nothing about the
            // permits.
            AcquireError::Contended { .. } => self.full(),
            error => self.unless_cut_short(error),
        })?;
        self.wait_as_first(&name).await
    }

    async fn wait_as_first(&mut self, queue: &str) -> Result<LockGuard, AcquireError> {
        let request = self.request;
        let now = self.backend.clock().now();
        let max_attempts = request.max_attempts.map(|max| max.saturating_sub(self.reads));
        // All permits announce their releases on one channel, so watching the first is enough.
        let options = AcquireOptions { max_attempts, ..self.permit(0) };
        let mut waiting = Waiting::new(self.backend, &options, WaitFor::AnyPermit, self.started, now);
        loop {
            waiting.next().await?;
            let taken = match self.read(true).await? {
                (Advice::Take(index), survey) => {
                    request.locks.inner.local_queues.offer(queue, self.size, survey.spare(index));
                    self.take(index, Wait::No).await
                }
                _ if self.backend.queues_attempts() => self.race().await,
                _ => Err(self.full()),
            };
            let Err(error) = taken else { return taken };
            waiting.failed(self.unless_cut_short(error))?;
        }
    }

    /// Reads all permits. Without a quorum it advises an attempt, which reports the cause.
    async fn read(&mut self, queued: bool) -> Result<(Advice, Survey), AcquireError> {
        let survey = tokio::select! {
            biased;
            survey = self.backend.survey_permits(&self.request.lock_name, self.size) => survey,
            () = until(self.backend.clock(), self.options.deadline) => {
                return Err(self.options.latest_error.get().unwrap_or_else(|| self.backend.no_reply_error(&self.request.lock_name)));
            }
        };
        let chance = if self.reads == 0 { 0.0 } else { self.backend.entropy().chance() };
        self.reads += 1;
        match survey.advice(queued, chance) {
            _ if !survey.has_quorum() => Ok((Advice::Take(0), survey)),
            Advice::Mismatch(theirs) => {
                let lock_name = self.request.lock_name.to_string();
                let ours = self.size.get();
                Err(AcquireError::PermitsMismatch { resource: lock_name, ours, theirs: theirs.get() })
            }
            advice => Ok((advice, survey)),
        }
    }

    async fn take(&self, index: u32, wait: Wait) -> Result<LockGuard, AcquireError> {
        self.backend.attempt(&self.permit(index), &Precedence::Newcomer, wait).await.map(LockGuard::new)
    }

    /// On PostgreSQL, etcd and ZooKeeper: queues for every permit at once, takes the first that is granted,
    /// and leaves the other queues.
    async fn race(&self) -> Result<LockGuard, AcquireError> {
        let wait = self.options.queue_wait(self.backend.clock());
        select_all((0..self.size.get()).map(|index| Box::pin(self.take(index, wait)))).await.0
    }

    fn permit(&self, index: u32) -> AcquireOptions {
        AcquireOptions { lock_name: permit_name(&self.request.lock_name, index), ..self.options.clone() }
    }

    /// The request for the lock that orders the waiters.
    fn queue(&self, name: &str) -> LockRequest {
        let mut queue = self.request.clone().auto_extend(true).without_max_hold();
        queue.lock_name = name.into();
        queue.permits = None;
        queue.size = Some(self.size);
        queue.portable = false;
        queue.defaults.extend_interval = None;
        queue.defaults.ttl = queue.defaults.ttl.min(self.backend.semaphore_queue_ttl());
        queue.timeout = self.options.deadline.map(|at| at.since(self.backend.clock().now()));
        queue
    }

    fn full(&self) -> AcquireError {
        self.backend.held(&self.request.lock_name, None)
    }

    /// Returns the previous error if the deadline interrupted this attempt, because that one is more
    /// informative.
    fn unless_cut_short(&self, error: AcquireError) -> AcquireError {
        let over = self.options.deadline.is_some_and(|at| at <= self.backend.clock().now());
        match self.options.latest_error.get() {
            Some(earlier) if over && (error.is_undecided() || error.is_cut_short()) => earlier,
            _ => error,
        }
    }

    /// The error in terms of the semaphore, and not of one of its locks.
    fn explain(&self, mut error: AcquireError) -> AcquireError {
        if let AcquireError::Contended { resource: lock_name, .. }
        | AcquireError::NoQuorum { resource: lock_name, .. }
        | AcquireError::PlaceLost { resource: lock_name, .. } = &mut error
        {
            *lock_name = self.request.lock_name.to_string();
        }
        error.after(self.backend.clock().now().since(self.started), self.reads)
    }
}
