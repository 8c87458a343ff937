//! One acquisition in PostgreSQL: one row of `redfence_lock.entry`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::errors;
use super::link::{Link, WaitLimits};
use super::request::{Argument, Encoded, EntryId, boolean_result, call};
use super::watches::{Interest, Watches};
use crate::backend::queue::{Contender, QueueError};
use crate::lease::Label;
use crate::lease::report::NodeError;
use crate::proto::connection::patience::{reply_limit, slow_reply};
use crate::proto::queue::{Enqueued, Liveness, WaitMode};
use crate::proto::{FencingToken, Owner, Ttl};

/// The slow replies that a renewal waits for: one to give a dead connection up, three to connect, and its own.
const SLOW_REPLIES: u32 = 5;

#[derive(Debug)]
pub(crate) struct PostgresContender {
    link: Arc<Link>,
    watches: Arc<Watches>,
    queue: Encoded,
    owner: Owner,
    ttl: Ttl,
    /// The request that adds the entry has been sent, and may have taken effect or still do so.
    sent: AtomicBool,
    /// Set once the server has confirmed the entry.
    entry: OnceLock<EntryId>,
}

impl PostgresContender {
    pub(super) fn new(link: Arc<Link>, watches: Arc<Watches>, queue: &str, owner: Owner, ttl: Ttl) -> Self {
        let queue = Encoded::queue(queue);
        let sent = AtomicBool::new(false);
        let entry = OnceLock::new();
        Self { link, watches, queue, owner, ttl, sent, entry }
    }

    /// The call of `function` for this queue and owner.
    fn call<'a>(&'a self, function: &'static str, more: impl IntoIterator<Item = Argument<'a>>) -> String {
        let own = [Argument::Text(&self.queue), Argument::Owner(self.owner)];
        call(function, &own.into_iter().chain(more).collect::<Vec<_>>())
    }

    /// Calls a function that takes the entry and returns a boolean.
    async fn call_on_entry(
        &self,
        function: &'static str,
        limits: WaitLimits,
    ) -> Result<Option<bool>, QueueError> {
        let query = self.call(function, [Argument::Number(self.entry()?.token)]);
        Ok(boolean_result(&self.link.query(limits, &query).await.map_err(|error| self.failed(error))?))
    }

    /// The limits for a poll or a renewal. Waiting for a busy connection must not use much of the entry's
    /// TTL.
    fn renewal_limits(&self, limit: Duration) -> WaitLimits {
        let limits = self.link.renewal_limits();
        WaitLimits { limit, reuse_wait: limits.reuse_wait.min(self.ttl.as_duration() / 8), ..limits }
    }

    /// The limits for a holder's requests. Giving one up would close the connections that renewals need.
    fn patient_limits(&self, limit: Duration) -> WaitLimits {
        WaitLimits { patience: reply_limit(self.ttl), ..self.renewal_limits(limit) }
    }

    fn entry(&self) -> Result<EntryId, QueueError> {
        self.entry.get().copied().ok_or(QueueError::Gone)
    }

    async fn enqueue(&self, mode: WaitMode, limit: Duration) -> Result<Option<Enqueued>, NodeError> {
        let only_if_free = mode == WaitMode::OnlyIfFree;
        let query =
            self.call("enter", [Argument::Number(self.ttl.as_millis()), Argument::Flag(only_if_free)]);
        let Some(row) = self.link.enter(limit, &query, &self.sent).await?.pop() else {
            return if only_if_free { Ok(None) } else { Err(errors::unexpected_reply()) };
        };
        let entry = EntryId { slot: row.get(0)?, token: row.get(1)? };
        let token = FencingToken::from_wire(self.entry.get_or_init(|| entry).token);
        Ok(Some(Enqueued { token, granted: self.ttl.as_duration(), first: row.is_true(2) }))
    }

    fn failed(&self, error: NodeError) -> QueueError {
        QueueError::Failed(self.link.report(error))
    }
}

impl Contender for PostgresContender {
    const SERVICE: &'static str = "postgres";
    const LIVENESS: Liveness = Liveness::Lease;

    async fn enter(&self, mode: WaitMode, limit: Duration) -> Result<Option<Enqueued>, QueueError> {
        self.enqueue(mode, limit).await.map_err(|error| self.failed(error))
    }

    async fn wait_until_first(&self) -> Result<(), QueueError> {
        // Registered before the first read, so that no notification is missed.
        let watch = self.watches.watch(self.entry()?, &self.queue, Interest::FirstInQueue);
        while !self
            .call_on_entry("look", self.renewal_limits(Duration::MAX))
            .await?
            .ok_or(QueueError::Gone)?
        {
            watch.woken().await;
        }
        Ok(())
    }

    async fn write_label(&self, label: &Label) {
        let Ok(entry) = self.entry() else { return };
        let label = Encoded::new(&label.written());
        let query = self.call("sign", [Argument::Number(entry.token), Argument::Text(&label)]);
        if let Err(error) = self.link.query(self.patient_limits(Duration::MAX), &query).await {
            tracing::debug!(%error, "no label");
        }
    }

    async fn renew(&self, limit: Duration) -> Result<(), QueueError> {
        let mut limits = self.patient_limits(limit);
        if slow_reply(self.ttl) > self.link.node_timeout() {
            // This replaces a dead connection long before a slow reply is overdue.
            limits.may_connect = true;
            limits.limit = limit.min(slow_reply(self.ttl) * SLOW_REPLIES);
        }
        match self.call_on_entry("renew", limits).await? {
            Some(true) => Ok(()),
            Some(false) | None => Err(QueueError::Gone),
        }
    }

    async fn wait_until_gone(&self) {
        let Ok(entry) = self.entry() else { return };
        let watch = self.watches.watch(entry, &self.queue, Interest::Loss);
        loop {
            watch.woken().await;
            if matches!(self.call_on_entry("look", self.patient_limits(Duration::MAX)).await, Ok(None)) {
                return;
            }
        }
    }

    async fn leave(&self) -> Result<bool, QueueError> {
        if self.entry.get().is_some() {
            return Ok(self.call_on_entry("leave", self.link.release_limits()).await? == Some(true));
        }
        if !self.sent.load(Ordering::Acquire) {
            return Ok(false);
        }
        let disown = self.call("disown", [Argument::Number(self.ttl.as_millis())]);
        self.link.query(self.link.release_limits(), &disown).await.map_err(|error| self.failed(error))?;
        let withdrawn = self.link.query(self.link.release_limits(), &self.call("withdraw", [])).await;
        Ok(boolean_result(&withdrawn.map_err(|error| self.failed(error))?) == Some(true))
    }

    /// `leave` has deleted the only row, so nothing remains.
    async fn clean_up(&self) {}
}
