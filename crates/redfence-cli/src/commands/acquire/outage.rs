//! `--outage-timeout`: waits for the lock service, but not for a holder.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::clock::{Clock, Entropy, SystemClock, SystemEntropy};
use redfence::lock::error::AcquireError;
use redfence::lock::recorder::{QueueStep, Recorder, SessionStep};
use redfence::lock::report::{NodeAnswer, NodeReport};
use redfence::lock::{LockBuilder, LockGuard, LockRequest};
use redfence::sync::Mutex;
use redfence_proto::wait::retry::Backoff;
use redfence_proto::{Owner, Timestamp};

const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(20), max: Duration::from_secs(1) };

/// An acquisition that is repeated until the lock service answers it.
#[derive(Debug)]
pub(crate) struct OutageWait {
    clock: SystemClock,
    started_at: Timestamp,
    timeout: Duration,
    used_owners: Arc<UsedOwners>,
}

/// The owner values that this process has used, by lock.
#[derive(Debug, Default)]
struct UsedOwners(Mutex<BTreeMap<String, BTreeSet<Owner>>>);

impl OutageWait {
    /// Starts the timeout, if there is one. Zero means none.
    pub(crate) fn start(timeout: Option<Duration>) -> Option<Self> {
        let clock = SystemClock::default();
        let timeout = timeout.filter(|timeout| !timeout.is_zero())?;
        Some(Self { started_at: clock.now(), clock, timeout, used_owners: Arc::default() })
    }

    /// No lock is acquired after this time.
    pub(crate) fn deadline(&self) -> Timestamp {
        self.started_at + self.timeout
    }

    /// Records the client's attempts. The client for [`acquire`](Self::acquire) must come from this builder.
    pub(crate) fn observe(wait: Option<&Self>, builder: LockBuilder) -> LockBuilder {
        match wait {
            Some(wait) => builder.recorder(Arc::clone(&wait.used_owners) as _),
            None => builder,
        }
    }

    /// Tries until the lock is acquired, another client holds it, or the deadline passes.
    pub(crate) async fn acquire(
        &self,
        locks: &DistributedLock,
        lock_name: &str,
        request: impl Fn() -> LockRequest,
    ) -> Result<LockGuard, AcquireError> {
        self.repeat(locks, lock_name, || request().try_acquire()).await
    }

    /// Like [`acquire`](Self::acquire), for any attempt that does not wait for a holder.
    pub(crate) async fn repeat<T, F: Future<Output = Result<T, AcquireError>>>(
        &self,
        locks: &DistributedLock,
        lock_name: &str,
        attempt: impl Fn() -> F,
    ) -> Result<T, AcquireError> {
        let mut latest = None;
        let mut failures = 0;
        let trying = async {
            let entropy = SystemEntropy::default();
            let mut cleaned_up = false;
            loop {
                let error = match attempt().await {
                    Err(error @ AcquireError::Contended { .. }) if cleaned_up => return Err(error),
                    Err(error) if error.is_retryable() => error,
                    result => return result,
                };
                // The apparent holder may be this process's own grant, whose reply was lost. Other clients
                // skip the job because of it, so release it and try again.
                let is_held = matches!(latest.insert(error), AcquireError::Contended { .. });
                cleaned_up = is_held && self.used_owners.release_leftovers(locks).await;
                if !cleaned_up {
                    self.clock.sleep(BACKOFF.delay(failures, entropy.chance())).await;
                }
                failures += 1;
            }
        };
        let expiry = self.clock.sleep(self.deadline().since(self.clock.now()));
        tokio::select! {
            biased;
            () = expiry => {}
            // After a pause of this process, the deadline may have passed although the timer has not fired.
            result = trying => if result.is_err() || self.clock.now() < self.deadline() {
                return result;
            },
        }
        let report = match latest {
            Some(AcquireError::NoQuorum { report, .. }) => report,
            Some(error) => return Err(error),
            // The first attempt is still waiting, for a silent node or a quarantine.
            None => {
                let inspections = locks.admin().readiness().await;
                let answers = inspections.iter().map(|NodeReport { node, address, answer }| {
                    let answer = match answer {
                        Ok(node) if node.rejoin_in.is_some() => NodeAnswer::Empty,
                        Ok(_) => NodeAnswer::Silent,
                        Err(error) => NodeAnswer::Failed(error.clone()),
                    };
                    NodeReport { node: *node, address: address.clone(), answer }
                });
                answers.collect()
            }
        };
        let lock_name = lock_name.to_owned();
        let quorum = locks.quorum();
        let needed = quorum.needed();
        let nodes = quorum.nodes();
        let attempts = failures.max(1);
        Err(AcquireError::NoQuorum {
            resource: lock_name,
            needed,
            nodes,
            waited: self.timeout,
            attempts,
            report,
        })
    }
}

impl UsedOwners {
    /// Releases whatever failed attempts have left. Returns false if too few nodes answer.
    async fn release_leftovers(&self, locks: &DistributedLock) -> bool {
        let by_lock = self.0.lock().clone();
        let is_gone = |answer: &NodeAnswer| matches!(answer, NodeAnswer::Released | NodeAnswer::NotMine);
        for (lock_name, owners) in by_lock {
            let Ok(inspections) = locks.inspect(&lock_name).await else { return false };
            if !locks.quorum().is_reached_by(inspections.count(Result::is_ok)) {
                return false;
            }
            let holders = inspections
                .iter()
                .filter_map(|node| node.answer.as_ref().ok()?.holder.as_ref()?.parse().ok());
            for owner in holders.filter(|owner| owners.contains(owner)).collect::<BTreeSet<Owner>>() {
                let released = locks.release_owner(&lock_name, owner).await;
                if !released.is_ok_and(|report| locks.quorum().is_reached_by(report.count(is_gone))) {
                    return false;
                }
            }
        }
        true
    }

    fn insert(&self, lock_name: &str, owner: Owner) {
        let mut by_lock = self.0.lock();
        by_lock.entry(lock_name.to_owned()).or_default().insert(owner);
    }
}

impl Recorder for UsedOwners {
    fn record_session(&self, owner: Owner, step: SessionStep<'_>) {
        if let SessionStep::Start { lock_name, .. } = step {
            self.insert(lock_name, owner);
        }
    }

    fn record_queue(&self, owner: Owner, step: QueueStep<'_>) {
        if let QueueStep::Start { resource: lock_name, .. } = step {
            self.insert(lock_name, owner);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use redfence::node::EmbeddedCluster;

    use super::*;

    #[tokio::test]
    async fn a_grant_that_this_process_abandoned_is_no_holder() {
        let nodes = EmbeddedCluster::start(3).await.unwrap();
        let client = || {
            let wait = OutageWait::start(Some(Duration::from_secs(60))).unwrap();
            let builder = DistributedLock::builder().nodes(nodes.urls()).ttl(Duration::from_secs(600));
            (OutageWait::observe(Some(&wait), builder).build().unwrap(), wait)
        };
        let ((locks, wait), (other, others_wait)) = (client(), client());
        let abandoned = locks.acquire("r").await.unwrap().keep();

        let skipped = others_wait.acquire(&other, "r", || other.lock("r")).await;
        assert_matches!(skipped, Err(AcquireError::Contended { .. }));
        let guard = wait.acquire(&locks, "r", || locks.lock("r")).await.unwrap();
        assert!(guard.token() > abandoned.token());
    }
}
