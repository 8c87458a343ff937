//! Leader election (`R25`). This module hosts the machines of `redfence_proto::primitives::leadership`.

mod candidate;
mod observer;

use std::time::Duration;

pub use candidate::{Candidate, Term};
pub use observer::{Leader, LeaderWatch};

use crate::lease::error::{AcquireError, ConfigError};
use crate::lease::{MAX_LABEL_BYTES, one_line};
use crate::lock::{DistributedLock, LockRequest, Mode};

/// An election in which at most one candidate leads at a time. [`DistributedLock::election`] returns it.
///
/// The leader holds the ordinary lock of the same name, with the same guarantees. Candidates wait in that
/// lock's queue. Each term has a larger fencing token than all earlier terms, and has no maximum length.
///
/// The leader's value is the lock's label, and is fixed for a term. On Redis a leader adds its token to it,
/// and observers ignore any other holder; on other back ends they take any holder with a label for the
/// leader. The value is written after the term starts, so observers see no leader for about a round trip, or
/// until a later extension if that write is lost.
///
/// On etcd and ZooKeeper, a waiting candidate that has crashed can delay a handover until its queue entry
/// expires.
///
/// ```no_run
/// # async fn schedule(token: redfence::FencingToken) {}
/// # async fn example(locks: redfence::DistributedLock) -> Result<(), redfence::AcquireError> {
/// locks.election("scheduler").lead("10.0.0.5:8080", |term| schedule(term.token())).await
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing happens before lead, candidate, leader or watch"]
pub struct Election {
    locks: DistributedLock,
    name: String,
    request: LockRequest,
    poll_interval: Duration,
}

impl DistributedLock {
    /// Prepares to take part in, or to observe, the election of this name. Sends no request.
    pub fn election(&self, name: impl AsRef<str>) -> Election {
        let name = name.as_ref();
        let request = self.lock(name).without_max_hold().for_term();
        Election {
            locks: self.clone(),
            name: name.to_owned(),
            request,
            poll_interval: Duration::from_millis(250),
        }
    }
}

impl Election {
    /// Overrides [`LockBuilder::ttl`](crate::LockBuilder::ttl), which is how long a crashed leader delays
    /// its successor.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { request: self.request.ttl(ttl), ..self }
    }

    /// Limits each wait for the leadership. Zero tries once. Default: no limit.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { request: self.request.timeout(timeout), ..self }
    }

    /// The pause between the reads of a [`watch`](Self::watch); at least 1 ms is used. Default: 250 ms.
    pub fn poll_interval(self, interval: Duration) -> Self {
        Self { poll_interval: interval.max(Duration::from_millis(1)), ..self }
    }

    /// Runs `work` in every term that this process wins, and publishes `value` meanwhile.
    ///
    /// If the leadership is lost, the work's future is dropped. The call then waits for the term's
    /// [tasks](Term::tasks), campaigns again, and calls `work` for the next term. If the work returns while
    /// its term lasts, the call resigns and returns the result.
    ///
    /// Dropping the future releases the lock in the background, without waiting for the term's tasks.
    ///
    /// # Errors
    /// As [`candidate`](Self::candidate) and [`Candidate::campaign`].
    pub async fn lead<T, F>(
        &self,
        value: impl AsRef<str>,
        mut work: impl FnMut(Term) -> F,
    ) -> Result<T, AcquireError>
    where
        F: Future<Output = T>,
    {
        let mut candidate = self.candidate(value.as_ref())?;
        loop {
            let term = candidate.campaign().await?;
            if let Ok(done) = term.lease().protect(work(term.clone())).await {
                candidate.resign().await;
                return Ok(done);
            }
        }
    }

    /// Creates a candidate that publishes `value`, such as its address, whenever it leads.
    ///
    /// # Errors
    /// As [`request`](Self::request).
    pub fn candidate(&self, value: impl AsRef<str>) -> Result<Candidate, ConfigError> {
        self.request(value.as_ref()).map(Candidate::new)
    }

    /// Returns the request for a single term, for services that hold a
    /// [`PortableLease`](crate::lock::PortableLease) on behalf of a candidate. Its holder is the leader.
    /// A late extension can revive a portable term that has expired, with its old token.
    ///
    /// On PostgreSQL and etcd, a portable term is granted only after its value is stored. A process that
    /// resumes a term does not know the value; on Redis, its extensions and each rejoin copy it from any node
    /// that has it.
    ///
    /// # Errors
    /// [`ConfigError::LeaderValue`] unless `value` is one line of at most 200 bytes without surrounding
    /// spaces. Also if the name is invalid, and in classic mode, which has no tokens.
    pub fn request(&self, value: &str) -> Result<LockRequest, ConfigError> {
        self.check()?;
        if one_line(value) != value {
            return Err(ConfigError::LeaderValue { bytes: value.len(), max: MAX_LABEL_BYTES });
        }
        Ok(self.request.clone().label(value))
    }

    fn check(&self) -> Result<(), ConfigError> {
        self.locks.checked(&self.name)?;
        match self.locks.mode() {
            Mode::Classic => Err(candidate::CLASSIC_MODE_ERROR),
            Mode::Fenced => Ok(()),
        }
    }
}
