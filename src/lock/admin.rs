//! The operator's view of a lock client. `recovery` and `diagnosis` add methods to it.

use std::collections::BTreeSet;

use super::handle::DistributedLock;
use super::overview::{Broken, LockState, Overview};
use crate::lease::error::{AcquireError, ConfigError};
use crate::lease::report::NodeAnswer;
use crate::proto::Owner;

/// Operations for operators and their tools. [`DistributedLock::admin`] returns it.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct Admin<'a> {
    pub(super) locks: &'a DistributedLock,
}

impl DistributedLock {
    /// The operator's methods: breaking a lock, bootstrapping and rejoining nodes, and diagnostics.
    ///
    /// ```no_run
    /// # async fn example(locks: redfence::DistributedLock) -> Result<(), redfence::ConfigError> {
    /// let broken = locks.admin().break_lock("invoices/42", "its holder hangs").await?;
    /// # Ok(()) }
    /// ```
    pub fn admin(&self) -> Admin<'_> {
        Admin { locks: self }
    }
}

impl Admin<'_> {
    /// Frees a lock whose holder is stuck.
    ///
    /// The old holder is not stopped. It detects the loss at its next extension, and can write until then.
    /// [`Broken::token`] is larger than its token: once the store has seen that token, or the next holder's,
    /// it rejects the old holder.
    ///
    /// Redis nodes keep `reason` for a week, and [`inspect`](DistributedLock::inspect) shows it.
    ///
    /// # Errors
    /// If the lock name is invalid.
    pub async fn break_lock(self, lock_name: impl AsRef<str>, reason: &str) -> Result<Broken, ConfigError> {
        let lock_name = lock_name.as_ref();
        let backend = &self.locks.inner.backend;
        let quorum = self.locks.quorum();
        let seen = self.locks.inspect(lock_name).await?;
        let former = Overview::of(&seen, quorum);
        let mut owners: BTreeSet<_> =
            seen.iter().filter_map(|node| node.answer.as_ref().ok()?.holder.clone()).collect();
        // A value that redfence did not write is another client's lock only if a quorum has it.
        let held_by = if former.state == LockState::Held { former.holder.as_ref() } else { None };
        owners.retain(|owner| owner.parse::<Owner>().is_ok() || Some(owner) == held_by);
        if owners.is_empty() {
            return Ok(Broken { former, token: None, next: None });
        }
        let owners: Vec<_> = owners.into_iter().collect();
        let holder = former.label.as_ref().map(|label| label.text.as_str());
        tracing::warn!(resource = lock_name, reason, holder, "breaking the lock");
        let remaining = seen.iter().filter_map(|node| node.answer.as_ref().ok()?.remaining).max();
        let start = backend.clock().now();
        if let Err(report) = backend.evict(lock_name, &owners, remaining.unwrap_or_default(), reason).await {
            let lock_name = lock_name.to_owned();
            let waited = backend.clock().now().since(start);
            let needed = quorum.needed();
            let nodes = quorum.nodes();
            let refuses = |answer: &NodeAnswer| matches!(answer, NodeAnswer::Failed(e) if e.is_permanent());
            let error = match quorum.is_blocked_by(report.count(refuses)) {
                true => AcquireError::Unusable { resource: lock_name, needed, nodes, report },
                false => {
                    AcquireError::NoQuorum { resource: lock_name, needed, nodes, waited, attempts: 1, report }
                }
            };
            return Ok(Broken { former, token: None, next: Some(error) });
        }
        // Every grant raises the counter, so this token is above the old one.
        match self.locks.lock(lock_name).auto_extend(false).try_acquire().await {
            Ok(guard) => {
                let token = guard.token();
                guard.release().await;
                Ok(Broken { former, token, next: None })
            }
            Err(error) => Ok(Broken { former, token: None, next: Some(error) }),
        }
    }
}
