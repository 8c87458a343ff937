//! Acquires one permit of a semaphore (`R18`), on any back end.

use std::time::Duration;

use futures_util::future::{BoxFuture, select_all};

use super::LockRequest;
use super::pacing::{Pacer, Waited};
use crate::backend::{Backend, Wait, Wanted};
use crate::lease::clock::until;
use crate::lease::error::{AcquireError, ConfigError};
use crate::lease::report::NodeAnswer;
use crate::lock::DistributedLock;
use crate::lock::check::HOUR;
use crate::lock::guard::LockGuard;
use crate::proto::Timestamp;
use crate::proto::retry::Backoff;
use crate::proto::semaphore::{Advice, Size, Survey, permit_name, queue_name};

/// Collisions after which a caller that may wait joins the queue.
const DIRECT_TRIES: u32 = 3;

/// Reads after which a caller that does not wait stops yielding to a waiter, which may be paused.
const YIELDS: u32 = 16;

/// Reads after which it reports that the semaphore is full.
const READS: u32 = 48;

/// Pauses between those reads.
const PAUSE: Backoff = Backoff { initial: Duration::from_millis(2), max: Duration::from_millis(64) };

/// How long a dead first waiter blocks the queue on Redis, unless the TTL is shorter or the nodes distant.
const QUEUE_TTL: Duration = Duration::from_secs(3);

impl DistributedLock {
    /// Prepares the acquisition of one of `permits` permits, from 1 to 1024: at most that many holders
    /// run at once. Waiters are served in order.
    ///
    /// Each permit is an ordinary lock named `NAME/permit-INDEX`, so the guard has a token, can be extended,
    /// and reports its loss. Tokens are comparable only within one [permit](crate::Lease::permit). All
    /// clients must pass the same number, or they get [`AcquireError::PermitsMismatch`].
    ///
    /// ```no_run
    /// # async fn example(locks: redfence::DistributedLock) -> Result<(), redfence::lock::RunError> {
    /// locks.semaphore("models/large", 4).run(|lease| async move {
    ///     println!("calling the model with permit {:?}", lease.permit());
    /// })
    /// .await
    /// # }
    /// ```
    pub fn semaphore(&self, name: &str, permits: u32) -> LockRequest {
        LockRequest { permits: Some(permits), ..self.lock(name) }
    }
}

/// One acquisition of a permit.
struct Claim<'a> {
    request: &'a LockRequest,
    backend: &'a Backend,
    size: Size,
    /// Its resource is the semaphore's name.
    wanted: Wanted,
    begun: Timestamp,
    reads: u32,
}

impl LockRequest {
    pub(super) fn permit(&self, permits: u32, waits: bool) -> BoxFuture<'_, Result<LockGuard, AcquireError>> {
        Box::pin(async move {
            let size = Size::new(permits).ok_or(ConfigError::Permits { given: permits, max: Size::MAX })?;
            let backend = &self.locks.inner.backend;
            let (begun, waits) = (backend.clock().now(), waits && self.max_attempts != Some(1));
            let deadline = self.timeout.filter(|_| waits).map(|timeout| begun + timeout);
            let wanted = Wanted { deadline, size: Some(size), ..self.wanted()? };
            self.locks.checked(&queue_name(&self.resource))?;
            let mut claim = Claim { request: self, backend, size, wanted, begun, reads: 0 };
            let acquired = if waits { claim.wait().await } else { claim.try_once().await };
            acquired.map_err(|error| claim.explain(error))
        })
    }
}

impl Claim<'_> {
    async fn try_once(&mut self) -> Result<LockGuard, AcquireError> {
        while self.reads < READS {
            match self.read(self.reads >= YIELDS).await?.0 {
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
                _ => break,
            }
        }
        Err(self.full())
    }

    async fn wait(&mut self) -> Result<LockGuard, AcquireError> {
        let name = queue_name(&self.request.resource);
        while self.reads < DIRECT_TRIES && self.request.locks.inner.turns.is_empty(&name) {
            let (Advice::Take(index), _) = self.read(false).await? else {
                self.wanted.news.tell(self.full());
                break;
            };
            match self.take(index).await {
                Err(error @ AcquireError::Contended { .. }) => self.wanted.news.tell(error),
                Err(error) if error.is_retryable() => {
                    self.wanted.news.tell(error);
                    break;
                }
                taken => return taken,
            }
        }
        let queue = self.queue(name);
        let mut queuing = std::pin::pin!(queue.wait_for_lock());
        let mut inbox = self.request.locks.inner.offers.register(&self.request.resource, self.size);
        let first = loop {
            tokio::select! {
                biased;
                Some(index) = inbox.next() => if let Ok(guard) = self.take(index).await {
                    return Ok(guard);
                },
                first = &mut queuing => break first,
            }
        };
        drop(inbox);
        let _first = first.map_err(|error| match error {
            // The queue's TTL says nothing about the permits.
            AcquireError::Contended { .. } => self.full(),
            error => self.unless_cut_short(error),
        })?;
        self.wait_as_first().await
    }

    async fn wait_as_first(&mut self) -> Result<LockGuard, AcquireError> {
        // All permits announce their releases on one channel.
        let watched = permit_name(&self.request.resource, 0);
        let mut pacer = Pacer::new(self.request, &watched, self.wanted.deadline);
        loop {
            let before = pacer.snapshot();
            let taken = match self.read(true).await? {
                (Advice::Take(index), survey) => {
                    self.request.locks.inner.offers.make(
                        &self.request.resource,
                        self.size,
                        survey.spare(index),
                    );
                    self.take(index).await
                }
                _ if self.backend.redlock("notifications").is_ok() => Err(self.full()),
                _ => self.race().await,
            };
            let error = match taken {
                Err(error) if error.is_retryable() => self.unless_cut_short(error),
                taken => return taken,
            };
            self.wanted.news.tell(error.clone());
            let last = self.request.max_attempts.is_some_and(|max| self.reads >= max);
            if last || pacer.back_off(&error, before).await == Waited::Over {
                return Err(error);
            }
        }
    }

    /// Reads all permits. Without a quorum it advises an attempt, which reports the cause.
    async fn read(&mut self, queued: bool) -> Result<(Advice, Survey), AcquireError> {
        let survey = tokio::select! {
            biased;
            survey = self.backend.survey_permits(&self.request.resource, self.size) => survey,
            () = until(self.backend.clock(), self.wanted.deadline) => {
                return Err(self.wanted.news.latest().unwrap_or_else(|| self.request.unheard()));
            }
        };
        let chance = if self.reads == 0 { 0.0 } else { self.backend.entropy().chance() };
        self.reads += 1;
        match survey.advice(queued, chance) {
            _ if !survey.has_quorum() => Ok((Advice::Take(0), survey)),
            Advice::Mismatch(theirs) => {
                let (resource, ours) = (self.request.resource.clone(), self.size.get());
                Err(AcquireError::PermitsMismatch { resource, ours, theirs: theirs.get() })
            }
            advice => Ok((advice, survey)),
        }
    }

    async fn take(&self, index: u32) -> Result<LockGuard, AcquireError> {
        self.backend.attempt(&self.permit(index), Wait::No).await.map(LockGuard::new)
    }

    /// On etcd and ZooKeeper: waits for every permit at once, and withdraws from the rest.
    async fn race(&self) -> Result<LockGuard, AcquireError> {
        let wait = self.request.queue_wait(self.wanted.deadline);
        let attempt = |index| Box::pin(async move { self.backend.attempt(&self.permit(index), wait).await });
        select_all((0..self.size.get()).map(attempt)).await.0.map(LockGuard::new)
    }

    fn permit(&self, index: u32) -> Wanted {
        Wanted { resource: permit_name(&self.request.resource, index), ..self.wanted.clone() }
    }

    /// The request for the lock that orders the waiters.
    fn queue(&self, name: String) -> LockRequest {
        let mut queue = self.request.clone().auto_extend(true).max_hold(HOUR * 24 * 365);
        (queue.resource, queue.permits, queue.size, queue.portable) = (name, None, Some(self.size), false);
        queue.defaults.extend_interval = None;
        if let Ok(redlock) = self.backend.redlock("node timeouts") {
            let ttl = QUEUE_TTL.max(redlock.cluster.settings.node_timeout * 4);
            queue.defaults.ttl = queue.defaults.ttl.min(Duration::from_secs(ttl.as_secs()));
        }
        // A timeout of zero would mean trying once, for however long that takes.
        let left = |at: Timestamp| at.since(self.backend.clock().now()).max(Duration::from_micros(1));
        queue.timeout = self.wanted.deadline.map(left);
        queue
    }

    fn full(&self) -> AcquireError {
        let report = self.backend.said(NodeAnswer::Taken { remaining: None });
        let resource = self.request.resource.clone();
        AcquireError::Contended { resource, waited: Duration::ZERO, attempts: 0, report }
    }

    /// An attempt that the deadline interrupted says less than the failure before it.
    fn unless_cut_short(&self, error: AcquireError) -> AcquireError {
        let over = self.wanted.deadline.is_some_and(|at| at <= self.backend.clock().now());
        let earlier = self.wanted.news.latest();
        earlier.filter(|_| over && (error.is_undecided() || error.is_cut_short())).unwrap_or(error)
    }

    /// The error in terms of the semaphore, and not of one of its locks.
    fn explain(&self, mut error: AcquireError) -> AcquireError {
        if let AcquireError::Contended { resource, .. }
        | AcquireError::NoQuorum { resource, .. }
        | AcquireError::PlaceLost { resource, .. } = &mut error
        {
            resource.clone_from(&self.request.resource);
        }
        error.after(self.backend.clock().now().since(self.begun), self.reads)
    }
}
