//! Acquires, extends and releases a test lock. This finds problems that queries miss, such as a command that
//! an ACL denies.

use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::clock::{Clock as _, SystemClock};
use redfence::lock::report::{NodeAnswer, NodeError, Report};

use super::finding::{Finding, Severity, finding};

/// The name of the test lock.
pub(super) const NAME: &str = "redfence-doctor";

#[derive(Debug, Default)]
pub(super) struct TestLockResult {
    /// `None` if the lock was not acquired and extended.
    pub(super) elapsed: Option<Duration>,
    /// The address and error of each node that failed a request.
    pub(super) refusals: Vec<(String, NodeError)>,
    /// Why the lock was not acquired or extended.
    error: Option<String>,
}

impl TestLockResult {
    /// Adds the test lock's failure as a problem, unless an existing finding explains it.
    pub(super) fn add_failure(&self, mut findings: Vec<Finding>) -> Vec<Finding> {
        // Non-voting nodes block only this client, because other clients rejoin them automatically.
        let known =
            findings.iter().any(|finding| finding.severity == Severity::Problem || finding.check == "empty");
        if !known && let Some(error) = &self.error {
            let why = "no lock can be acquired now";
            let next = "do what the message says, then run redfence doctor again";
            findings.insert(0, finding(Severity::Problem, "trial", error.clone(), why, next));
        }
        findings
    }
}

pub(super) async fn run(locks: &DistributedLock, ttl: Duration) -> TestLockResult {
    let clock = SystemClock::default();
    let started_at = clock.now();
    // The first attempt has the whole node timeout, which may exceed the time for retries.
    let acquired = match locks.try_acquire(NAME).await {
        Err(error) if error.is_retryable() => locks.acquire_timeout(NAME, Duration::from_secs(1)).await,
        acquired => acquired,
    };
    let guard = match acquired {
        Ok(guard) => guard,
        Err(error) => {
            let refusals = error.report().map(refusals).unwrap_or_default();
            return TestLockResult { elapsed: None, refusals, error: Some(error.to_string()) };
        }
    };
    // On ZooKeeper and etcd the TTL is fixed: a failure says nothing about the nodes.
    let error = match guard.extend(ttl).await {
        Err(error) if !locks.capabilities().fixed_ttl => Some(error),
        _ => None,
    };
    let released = guard.release().await;
    let elapsed = error.is_none().then(|| clock.now().since(started_at));
    TestLockResult {
        elapsed,
        refusals: refusals(&released.report),
        error: error.map(|error| error.to_string()),
    }
}

fn refusals(report: &Report) -> Vec<(String, NodeError)> {
    let refused = report.iter().filter_map(|node| match &node.answer {
        NodeAnswer::Failed(error) => Some((node.address.clone(), error.clone())),
        _ => None,
    });
    refused.collect()
}
