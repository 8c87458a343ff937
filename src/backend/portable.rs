//! Requests about a lease that is known only by its owner value.

use std::time::Duration;

use super::Backend;
use super::redlock::{AwaitedReplies, LeaseStatus};
use crate::lease::error::ConfigError;
use crate::lease::report::{NodeAnswer, Report};
use crate::lease::{Label, ReleaseReport};
use crate::proto::connection::patience::reply_limit;
use crate::proto::redlock::ReleaseOutcome;
use crate::proto::values::validity::valid_until;
use crate::proto::{Owner, Ttl};

impl Backend {
    /// Looks for a lease that was granted with `ttl`. If a stored value is that lease's, `recognize` returns
    /// the owner value that it was granted with. The two differ on a node that has converted a lease of
    /// 0.3.0.
    pub(crate) async fn find(
        &self,
        lock_name: &str,
        ttl: Ttl,
        recognize: impl FnMut(Owner) -> Option<Owner>,
    ) -> (LeaseStatus, Report) {
        match self.as_redlock() {
            Some(redlock) => redlock.find(lock_name, ttl, recognize).await,
            None => self.find_in_queue(lock_name, ttl, reply_limit(ttl), recognize).await,
        }
    }

    async fn find_in_queue(
        &self,
        lock_name: &str,
        ttl: Ttl,
        patience: Duration,
        recognize: impl FnMut(Owner) -> Option<Owner>,
    ) -> (LeaseStatus, Report) {
        let start = self.clock().now();
        let report = self.inspect_patiently(lock_name, patience).await;
        let inspection = match report.into_iter().next().map(|service| service.answer) {
            Some(Ok(inspection)) => inspection,
            Some(Err(error)) => return (LeaseStatus::Unknown, self.single_report(NodeAnswer::Failed(error))),
            None => return (LeaseStatus::Unknown, self.single_report(NodeAnswer::Silent)),
        };
        if inspection.holder.and_then(|holder| holder.parse().ok()).and_then(recognize).is_none() {
            return (LeaseStatus::Lost, self.single_report(NodeAnswer::NotMine));
        }
        // etcd rounds the remaining TTL down to seconds, so zero does not mean that the lease has ended.
        let remaining = inspection.remaining.and_then(Ttl::from_duration).unwrap_or(Ttl::MIN);
        // As on Redis, the allowance is that of the whole TTL, so that a check does not move the holder's deadline.
        let margin = self.drift().margin(remaining.max(ttl));
        let until = start + remaining.as_duration().saturating_sub(margin);
        (LeaseStatus::Held(until), self.single_report(NodeAnswer::Ready))
    }

    /// Like [`find`](Self::find), for a known owner value. With `is_valid`, the caller can rely on the lease
    /// meanwhile, and so does not wait for slow nodes.
    pub(crate) async fn check(
        &self,
        lock_name: &str,
        owner: Owner,
        ttl: Ttl,
        is_valid: bool,
    ) -> (LeaseStatus, Report) {
        let wait_for = if is_valid { AwaitedReplies::PromptQuorum } else { AwaitedReplies::Quorum };
        let patience = if is_valid { Duration::ZERO } else { reply_limit(ttl) };
        match self.as_redlock() {
            Some(redlock) => redlock.check(lock_name, owner, ttl, wait_for).await,
            None => {
                self.find_in_queue(lock_name, ttl, patience, |found| (found == owner).then_some(owner)).await
            }
        }
    }

    /// Extends the lease, and returns as soon as the result is known.
    pub(crate) async fn renew(
        &self,
        lock_name: &str,
        owner: Owner,
        ttl: Ttl,
        label: Option<Label>,
    ) -> Result<(LeaseStatus, Report), ConfigError> {
        let start = self.clock().now();
        if let Some(redlock) = self.as_redlock() {
            return Ok(redlock.renew(lock_name, owner, ttl, label, AwaitedReplies::Quorum).await);
        }
        let report = match self.extend_owner(lock_name, owner, ttl).await {
            // The etcd lease ended between two requests.
            Err(ConfigError::TtlFixed { granted, .. }) if granted.is_zero() => {
                self.single_report(NodeAnswer::NotMine)
            }
            report => report?,
        };
        let status = match sole_answer(&report) {
            Some(NodeAnswer::Extended) => LeaseStatus::Held(valid_until(start, ttl, self.drift())),
            Some(NodeAnswer::NotMine) => LeaseStatus::Lost,
            _ => LeaseStatus::Unknown,
        };
        Ok((status, report))
    }

    /// Releases the lease. `token` is passed on to waiters as a hint.
    pub(crate) async fn release(&self, lock_name: &str, owner: Owner, ttl: Ttl, token: u64) -> ReleaseReport {
        if let Some(redlock) = self.as_redlock() {
            return redlock.release(lock_name, owner, ttl, token).await;
        }
        let report = self.release_owner(lock_name, owner).await;
        let outcome = match sole_answer(&report) {
            Some(NodeAnswer::Released) => ReleaseOutcome::Released,
            Some(NodeAnswer::NotMine) => ReleaseOutcome::NotHeld,
            _ => ReleaseOutcome::Unknown,
        };
        ReleaseReport { outcome, report }
    }

    /// Whether [`release`](Self::release) repeats an unanswered request in the background.
    pub(crate) fn repeats_releases(&self) -> bool {
        self.as_redlock().is_some()
    }

    /// Whether a lease that `report` shows as lost is known to have been released.
    pub(crate) async fn was_released(&self, owner: Owner, report: &Report) -> bool {
        let Some(redlock) = self.as_redlock() else { return false };
        redlock.was_released(owner, report).await
    }
}

/// The answer of a service that reaches agreement by itself.
fn sole_answer(report: &Report) -> Option<&NodeAnswer> {
    report.iter().next().map(|service| &service.answer)
}
