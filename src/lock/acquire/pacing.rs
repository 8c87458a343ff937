//! The waits between the attempts of one acquisition: for its turn in the nodes' wait lists, or by
//! backoff where there is no list.

use std::sync::Arc;
use std::time::Duration;

use super::LockRequest;
use crate::backend::redlock::{Precedence, Queued, Redlock, Subscription, Turn};
use crate::backend::{Backend, News};
use crate::lease::clock::until;
use crate::lease::error::AcquireError;
use crate::lease::report::{NodeAnswer, Report};
use crate::proto::Timestamp;
use crate::proto::retry::Backoff;
use crate::proto::waiting::{GivingWay, Held, Outlook, Pauses, Snapshot};

/// How a wait ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Waited {
    Attempt,
    /// The deadline has passed.
    Over,
}

pub(super) struct Pacer<'a> {
    request: &'a LockRequest,
    /// The lock whose releases end a pause.
    watched: &'a str,
    deadline: Option<Timestamp>,
    /// Boxed, because most acquisitions never wait.
    queued: Option<Box<Queued>>,
    notifications: Option<Arc<Subscription>>,
    pauses: Pauses,
    way: GivingWay,
    /// When the notification came that ended the last wait, if one did.
    freed: Option<Timestamp>,
}

impl<'a> Pacer<'a> {
    pub(super) fn new(request: &'a LockRequest, watched: &'a str, deadline: Option<Timestamp>) -> Self {
        let (pauses, way) = (Pauses::default(), GivingWay::default());
        Self { request, watched, deadline, queued: None, notifications: None, pauses, way, freed: None }
    }

    fn backend(&self) -> &'a Backend {
        &self.request.locks.inner.backend
    }

    /// Redis nodes that are not known to deny the wait list.
    fn lists(&self) -> Option<&'a Redlock> {
        let redlock = self.backend().redlock("a wait list").ok()?;
        (!redlock.contention.is_denied(redlock.cluster.clock().now())).then_some(redlock)
    }

    pub(super) fn precedence(&self) -> Precedence {
        match &self.queued {
            Some(queued) => queued.precedence(),
            None if self.notifications.is_some() && self.lists().is_none() => Precedence::Unordered,
            None => Precedence::Newcomer,
        }
    }

    /// Whether to wait for the turn without a first attempt, which would probably be refused.
    pub(super) fn expects_others(&self) -> bool {
        let redlock = self.backend().redlock("a wait list");
        self.request.max_attempts.is_none()
            && redlock.is_ok_and(|redlock| redlock.contention.is_busy(&self.request.resource))
    }

    pub(super) fn acquired(&mut self) {
        let (backend, resource) = (self.backend(), &self.request.resource);
        if let (Some(queued), Ok(redlock)) = (self.queued.take(), backend.redlock("a wait list")) {
            redlock.contention.set_busy(resource, queued.was_called());
            queued.won();
        }
        if let Some(freed) = self.freed {
            let handoff = backend.clock().now().since(freed);
            tracing::debug!(resource, ?handoff, "taken over");
            metered!(handed_off(backend.name(), handoff));
        }
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        self.notifications.as_ref().map(|subscription| subscription.snapshot()).unwrap_or_default()
    }

    /// Waits after a failed attempt. `before`: the releases heard before it.
    pub(super) async fn after(&mut self, error: &AcquireError, before: Snapshot, news: &News) -> Waited {
        let contended = matches!(error, AcquireError::Contended { .. });
        if let Some(queued) = &mut self.queued {
            queued.failed(contended);
        } else if !contended || self.lists().is_none() {
            return self.back_off(error, before).await;
        }
        self.turn(news).await
    }

    /// Enters the wait list if necessary, and waits for the turn.
    pub(super) async fn turn(&mut self, news: &News) -> Waited {
        let (request, clock) = (self.request, self.backend().clock());
        if self.is_over() {
            return Waited::Over;
        }
        let Some(redlock) = self.lists() else {
            self.queued = None;
            return Waited::Attempt;
        };
        let (resource, backoff) = (&request.resource, request.defaults.backoff);
        // A caller that limits its attempts expects them at the pace of its backoff. They replace the polls.
        let max = request.max_attempts.map_or(backoff.max, |_| backoff.max * 4);
        let (polls, label) = (Backoff { max, ..backoff }, request.label.as_deref());
        let queued = self
            .queued
            .get_or_insert_with(|| Box::new(Queued::enter(&redlock.cluster, resource, polls, label)));
        let limit = request.max_attempts.map(|_| {
            let outlook = Outlook { free: None, told: false };
            clock.now() + self.pauses.next(backoff, outlook, redlock.cluster.entropy().chance())
        });
        let obstructed = |report| {
            let (resource, waited) = (resource.clone(), Duration::ZERO);
            news.tell(AcquireError::Contended { resource, waited, attempts: 0, report });
        };
        let turn = tokio::select! {
            biased;
            () = until(clock, self.deadline) => return Waited::Over,
            turn = queued.turn(obstructed) => turn,
            () = until(clock, limit) => Turn::Attempt,
        };
        self.freed = queued.was_called().then(|| clock.now());
        if turn == Turn::Unordered {
            redlock.contention.deny(clock.now());
            self.queued = None;
        }
        Waited::Attempt
    }

    /// Pauses outside the list, until a release, the holder's expiry or the end of the backoff.
    pub(super) async fn back_off(&mut self, error: &AcquireError, before: Snapshot) -> Waited {
        let contended = matches!(error, AcquireError::Contended { .. });
        let granted = |answer: &NodeAnswer| matches!(answer, NodeAnswer::Granted { .. });
        if contended && error.report().is_some_and(|report| report.count(granted) > 0) {
            self.way.split();
        }
        let taken = error.report().filter(|_| contended).map(Report::taken_for);
        let free = taken.and_then(|mut taken| self.backend().quorum().free_after(&mut taken));
        self.pause_until(free, contended.then_some(before)).await
    }

    /// The same, while another task of this client holds the lock.
    pub(super) async fn while_held(&mut self, held: Held) -> Waited {
        let free = held.until.since(self.backend().clock().now());
        self.pause_until(Some(free), Some(held.before)).await
    }

    fn is_over(&self) -> bool {
        self.deadline.is_some_and(|at| at <= self.backend().clock().now())
    }

    /// `before`: the releases heard before the lock was found taken; `None` if nobody has it.
    async fn pause_until(&mut self, free: Option<Duration>, before: Option<Snapshot>) -> Waited {
        let backend = self.backend();
        let (clock, quorum) = (backend.clock(), backend.quorum());
        if before.is_some()
            && self.notifications.is_none()
            && let Ok(redlock) = backend.redlock("notifications")
        {
            self.notifications = Some(redlock.cluster.subscribe(self.watched));
        }
        let told = self.notifications.as_ref().is_some_and(|subscription| subscription.stands(quorum));
        let outlook = Outlook { free, told: told && before.is_some() };
        let pause = self.pauses.next(self.request.defaults.backoff, outlook, backend.entropy().chance());
        self.freed = None;
        if self.is_over() {
            return Waited::Over;
        }
        let bounded = |pause: Duration| self.deadline.map_or(pause, |at| pause.min(at.since(clock.now())));
        let notified = async {
            match (&self.notifications, before) {
                (Some(subscription), Some(before)) => subscription.notified_since(before, quorum).await,
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = notified => {
                self.pauses.notified();
                self.freed = Some(clock.now());
                let pause = bounded(self.way.next(Duration::ZERO, backend.entropy().chance()));
                // A timer takes a millisecond even for no time.
                if !pause.is_zero() {
                    clock.sleep(pause).await;
                }
            }
            () = clock.sleep(bounded(pause)) => {}
        }
        Waited::Attempt
    }
}
