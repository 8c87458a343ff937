//! Requests about a lease that is known only by its owner value.

use super::Backend;
use super::redlock::{AwaitedReplies, LeaseStatus};
use crate::lease::Label;
use crate::lease::error::ConfigError;
use crate::lease::report::{NodeAnswer, Report};
use crate::proto::validity::valid_until;
use crate::proto::{Owner, Ttl, Verdict};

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
        if let Some(redlock) = self.as_redlock() {
            return redlock.find(lock_name, ttl, recognize).await;
        }
        let start = self.clock().now();
        let inspection = match self.inspect(lock_name).await.into_iter().next().map(|service| service.answer)
        {
            Some(Ok(inspection)) => inspection,
            Some(Err(error)) => return (LeaseStatus::Unknown, self.single_report(NodeAnswer::Failed(error))),
            None => return (LeaseStatus::Unknown, self.single_report(NodeAnswer::Silent)),
        };
        if inspection.holder.and_then(|holder| holder.parse().ok()).and_then(recognize).is_none() {
            return (LeaseStatus::Lost, self.single_report(NodeAnswer::NotMine));
        }
        // etcd rounds the remaining TTL down to seconds, so zero does not mean that the lease has ended.
        let remaining = inspection.remaining.and_then(Ttl::from_duration);
        let until = remaining.map_or(start, |remaining| valid_until(start, remaining, self.drift()));
        (LeaseStatus::Held(until), self.single_report(NodeAnswer::Ready))
    }

    /// Like [`find`](Self::find), for a known owner value.
    pub(crate) async fn check(&self, lock_name: &str, owner: Owner, ttl: Ttl) -> (LeaseStatus, Report) {
        match self.as_redlock() {
            Some(redlock) => redlock.check(lock_name, owner, ttl).await,
            None => self.find(lock_name, ttl, |found| (found == owner).then_some(owner)).await,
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
        let status = match self.verdict(&report, &NodeAnswer::Extended) {
            Verdict::Won => LeaseStatus::Held(valid_until(start, ttl, self.drift())),
            Verdict::Lost => LeaseStatus::Lost,
            Verdict::Pending => LeaseStatus::Unknown,
        };
        Ok((status, report))
    }

    /// Releases the lease. `token` is passed on to waiters as a hint.
    pub(crate) async fn release(&self, lock_name: &str, owner: Owner, ttl: Ttl, token: u64) -> Report {
        match self.as_redlock() {
            Some(redlock) => redlock.release(lock_name, owner, ttl, token).await,
            None => self.release_owner(lock_name, owner).await,
        }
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

    /// Whether a quorum has answered `done`, or cannot any more.
    pub(crate) fn verdict(&self, report: &Report, done: &NodeAnswer) -> Verdict {
        let count = |wanted: &NodeAnswer| report.count(|answer| answer == wanted);
        self.quorum().verdict(count(done), count(&NodeAnswer::NotMine))
    }
}
