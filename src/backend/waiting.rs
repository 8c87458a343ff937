//! Runs an [`Acquisition`] on any back end. The machine makes every decision.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::redlock::{Precedence, Redlock, WaitListClient};
use super::{AcquireOptions, Backend};
use crate::lease::clock::until;
use crate::lease::error::AcquireError;
use crate::lease::report::{NodeAnswer, Report};
use crate::lease::{Lease, LeaseHandle};
use crate::proto::Timestamp;
use crate::proto::wait::acquisition::{
    Acquisition, Config, Failure, Input, Output, Rank, Start, Step, Wakeup,
};
use crate::proto::wait::waitlist::{Notice, Obstacle, Reply, Standing};

/// Which release ends a wait.
pub(crate) enum WaitFor {
    /// That of the lock. `local_holder` is the lease of the previous waiter in this client.
    Lock { local_holder: Option<Lease> },
    /// That of any permit of the same semaphore. No wait list is used.
    AnyPermit,
}

/// The waits between the attempts of one acquisition. Dropping it leaves the wait lists.
pub(crate) struct Waiting<'a> {
    backend: &'a Backend,
    redlock: Option<&'a Redlock>,
    options: &'a AcquireOptions,
    /// When the acquisition started.
    started: Timestamp,
    local_holder: Option<Lease>,
    config: Config,
    machine: Acquisition,
    step: Option<Step>,
    /// Boxed, because most acquisitions never wait.
    wait_list: Option<Box<WaitListClient>>,
    attempts: u32,
    /// When a notice last said that the lock is free.
    freed: Option<Timestamp>,
    /// The wait began behind a holder in the same client. A turn that follows its release therefore does not
    /// show that other clients compete for the lock.
    follows: bool,
    /// The caller has waited behind other clients.
    is_busy: bool,
    won: bool,
}

impl<'a> Waiting<'a> {
    pub(crate) fn new(
        backend: &'a Backend,
        options: &'a AcquireOptions,
        wait_for: WaitFor,
        started: Timestamp,
        now: Timestamp,
    ) -> Self {
        let redlock = backend.as_redlock();
        let ((wakeup, busy), local_holder) = match (redlock, wait_for) {
            (Some(redlock), WaitFor::Lock { local_holder }) => {
                (redlock.contention.lock().outlook(&options.lock_name, now), local_holder)
            }
            (Some(_), WaitFor::AnyPermit) => ((Wakeup::Release, false), None),
            // On a service with a queue, the next entry is created at once.
            (None, _) => ((Wakeup::None, false), None),
        };
        let follows = local_holder.is_some();
        let config = Config {
            quorum: backend.quorum(),
            backoff: options.backoff,
            node_timeout: redlock.map_or(Duration::ZERO, |redlock| redlock.cluster.settings.node_timeout),
            deadline: options.deadline,
            max_attempts: options.max_attempts,
        };
        let (machine, output) = Acquisition::new(&config, Start { wakeup, busy, follows }, now);
        let mut waiting = Self {
            backend,
            redlock,
            options,
            started,
            local_holder,
            config,
            machine,
            step: None,
            wait_list: None,
            attempts: 0,
            freed: None,
            follows,
            is_busy: false,
            won: false,
        };
        waiting.perform(output);
        waiting
    }

    /// Attempts and waits until the lock is acquired or the machine gives up.
    pub(crate) async fn acquire(&mut self) -> Result<LeaseHandle, AcquireError> {
        let options = self.options;
        let clock = self.backend.clock();
        loop {
            let precedence = self.next().await?;
            let error = match self.backend.attempt(options, &precedence, options.queue_wait(clock)).await {
                Ok(handle) => {
                    self.won();
                    return Ok(handle);
                }
                Err(error) => error,
            };
            // If too few nodes answered this attempt, keep the previous error, which is more informative.
            let is_over = options.deadline.is_some_and(|at| at <= clock.now());
            let is_inconclusive = error.is_undecided() || (is_over && error.is_cut_short());
            let error = match options.latest_error.get() {
                Some(earlier) if is_inconclusive => earlier,
                _ => error,
            };
            self.failed(error)?;
        }
    }

    /// Waits until an attempt is due, or returns the latest error when the time is over.
    pub(crate) async fn next(&mut self) -> Result<Precedence, AcquireError> {
        if self.step.is_none() {
            self.wait().await;
        }
        let Some(Step::Attempt(rank)) = self.step.take() else {
            let error = self.options.latest_error.get().unwrap_or_else(|| {
                let report = self.wait_list.as_ref().map_or_else(
                    || self.backend.single_report(NodeAnswer::Silent),
                    |wait_list| wait_list.report(),
                );
                self.backend.no_quorum(&self.options.lock_name, report)
            });
            return Err(self.with_elapsed(error));
        };
        self.attempts = self.attempts.saturating_add(1);
        Ok(match (rank, &self.wait_list) {
            (Rank::Listed, Some(wait_list)) => wait_list.precedence(),
            (Rank::Unordered, _) => Precedence::Unordered,
            _ => Precedence::Newcomer,
        })
    }

    /// Reports a failed attempt. Returns the error if no other attempt follows.
    pub(crate) fn failed(&mut self, error: AcquireError) -> Result<(), AcquireError> {
        while let Some(input) = self.wait_list.as_mut().and_then(|wait_list| wait_list.inputs.try_recv().ok())
        {
            self.handle(input);
        }
        let error = self.with_elapsed(error);
        let quorum = self.config.quorum;
        let failure = match &error {
            AcquireError::Contended { report, .. } => Failure::Contended {
                free_in: quorum.free_after(&mut report.remaining_ttls()),
                split: report.count(|answer| matches!(answer, NodeAnswer::Granted { .. })) > 0,
            },
            error if error.is_retryable() => Failure::Transient,
            _ => Failure::Final,
        };
        // A lost queue entry does not concern the other waiters of this client.
        if !matches!(error, AcquireError::PlaceLost { .. }) {
            self.options.latest_error.set(error.clone());
        }
        self.handle(Input::Failed(failure));
        if self.step.is_none() {
            self.freed = None;
        }
        if self.step == Some(Step::GiveUp) { Err(error) } else { Ok(()) }
    }

    /// Reports that the attempt has acquired the lock.
    fn won(&mut self) {
        let lock_name = self.options.lock_name.as_str();
        self.won = true;
        if let (Some(redlock), Some(_)) = (self.redlock, self.machine.waiter()) {
            redlock.contention.lock().set_busy(lock_name, self.is_busy);
        }
        if let Some(freed) = self.freed {
            let handoff = self.backend.clock().now().since(freed);
            tracing::debug!(resource = lock_name, ?handoff, "taken over");
            metered!(handed_off(self.backend.name(), handoff));
        }
    }

    /// Passes inputs to the machine until it has a step.
    fn wait(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let clock = self.backend.clock();
            let mut armed = None;
            let mut timer = pin!(until(clock, None));
            while self.step.is_none() {
                let timeout = self.machine.poll_timeout(&self.config);
                if std::mem::replace(&mut armed, timeout) != timeout {
                    timer.set(until(clock, timeout));
                }
                let wait_list = &mut self.wait_list;
                let holder = &self.local_holder;
                let input = tokio::select! {
                    biased;
                    Some(input) = async { wait_list.as_mut()?.inputs.recv().await } => input,
                    Some(_) = async { Some(holder.as_ref()?.lost().await) } => Input::Vacated,
                    () = &mut timer => {
                        armed = None;
                        timer.set(until(clock, None));
                        Input::Wake
                    }
                };
                self.handle(input);
            }
        })
    }

    fn handle(&mut self, input: Input) {
        let now = self.backend.clock().now();
        match input {
            Input::Notice(_, Notice::Go) => {
                self.freed = Some(now);
                self.is_busy |= !self.follows;
            }
            Input::Released(_) => self.freed = Some(now),
            Input::Vacated => {
                self.freed = Some(now);
                self.local_holder = None;
            }
            Input::Reply(node, reply) => {
                if let Reply::Listed(Standing { position, obstacle, .. }) = reply {
                    self.is_busy |= position > 0 || matches!(obstacle, Some(Obstacle::Turn(_)));
                }
                if let Some(report) =
                    self.wait_list.as_mut().and_then(|wait_list| wait_list.obstruction(node, reply))
                {
                    self.options.latest_error.set(contended(&self.options.lock_name, report));
                }
            }
            _ => {}
        }
        let output = self.machine.handle(&self.config, now, input, self.backend.entropy().chance());
        self.perform(output);
    }

    fn perform(&mut self, Output { enter, ticket, subscribe, denied, step }: Output) {
        self.step = step;
        let Some(redlock) = self.redlock else { return };
        let needs_wait_list = denied || !enter.union(subscribe).is_empty();
        if !needs_wait_list {
            return;
        }
        let lock_name = &self.options.lock_name;
        let label = self.options.label.as_deref();
        let open = || Box::new(WaitListClient::new(&redlock.cluster, lock_name, self.config.list(), label));
        let wait_list = self.wait_list.get_or_insert_with(open);
        wait_list.enter(enter, ticket);
        wait_list.subscribe(subscribe);
        if denied {
            wait_list.leave(self.config.quorum.all());
            let now = self.backend.clock().now();
            if redlock.contention.lock().deny(now) {
                tracing::warn!(
                    "waiters are not served in order, because the nodes deny the wait list; allow \
                     +zadd +zrem +zrange +zrank +subscribe +publish ~redfence:* &redfence:* in their ACL"
                );
            }
        }
    }

    fn with_elapsed(&self, error: AcquireError) -> AcquireError {
        error.after(self.backend.clock().now().since(self.started), self.attempts)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(wait_list) = &self.wait_list {
            wait_list.leave(self.machine.to_leave(&self.config, self.won));
        }
    }
}

impl Backend {
    /// The error of a waiter that has had no answer yet.
    pub(crate) fn no_reply_error(&self, lock_name: &str) -> AcquireError {
        self.no_quorum(lock_name, self.single_report(NodeAnswer::Silent))
    }

    /// The error for these replies, without the time and the attempts.
    pub(crate) fn no_quorum(&self, lock_name: &str, report: Report) -> AcquireError {
        AcquireError::NoQuorum {
            resource: lock_name.to_owned(),
            needed: self.quorum().needed(),
            nodes: self.quorum().nodes(),
            waited: Duration::ZERO,
            attempts: 0,
            report,
        }
    }

    /// The error for a lock that is known to be held, without an attempt.
    pub(crate) fn held(&self, lock_name: &str, remaining: Option<Duration>) -> AcquireError {
        contended(lock_name, self.single_report(NodeAnswer::Taken { remaining }))
    }

    /// Whether an attempt can wait in the service's queue. Otherwise the caller waits between attempts.
    pub(crate) fn queues_attempts(&self) -> bool {
        self.as_redlock().is_none()
    }

    /// The longest useful TTL for the lock that orders a semaphore's waiters. A dead first waiter blocks
    /// the others for this long.
    pub(crate) fn semaphore_queue_ttl(&self) -> Duration {
        self.as_redlock().map_or(Duration::MAX, |redlock| {
            Duration::from_secs((redlock.cluster.settings.node_timeout * 4).as_secs().max(3))
        })
    }
}

fn contended(lock_name: &str, report: Report) -> AcquireError {
    AcquireError::Contended { resource: lock_name.to_owned(), waited: Duration::ZERO, attempts: 0, report }
}
