//! The options of one acquisition, in the form that every back end reads.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use crate::lease::clock::{Clock, Entropy};
use crate::lease::error::AcquireError;
use crate::proto::primitives::role::Role;
use crate::proto::primitives::semaphore::Size;
use crate::proto::redlock::AutoExtend;
use crate::proto::wait::retry::Backoff;
use crate::proto::{Owner, Timestamp, Ttl};
use crate::sync::Mutex;

/// A validated [`LockRequest`](crate::LockRequest). All attempts of the acquisition, and the waits between them,
/// borrow it.
#[derive(Clone, Debug)]
pub(crate) struct AcquireOptions {
    pub(crate) lock_name: String,
    pub(crate) ttl: Ttl,
    /// On Redis nodes, a shorter TTL that applies until the holder first extends the lease by `ttl`.
    pub(crate) initial_ttl: Option<Ttl>,
    pub(crate) extend: Option<AutoExtend>,
    /// Describes the holder to operators.
    pub(crate) label: Option<Arc<str>>,
    /// On Redis nodes, the label leaves with the grant instead of after it, which saves a write and a sync. A failed
    /// attempt then leaves its label to expire, so this is only for callers that wait between attempts.
    pub(crate) labels_attempts: bool,
    /// Recorded in the owner value. A leader's label also has its token.
    pub(crate) role: Option<Role>,
    /// The size of the semaphore that this lock belongs to.
    pub(crate) size: Option<Size>,
    /// When the caller stops waiting.
    pub(crate) deadline: Option<Timestamp>,
    pub(crate) max_attempts: Option<u32>,
    pub(crate) backoff: Backoff,
    /// Shared with the tasks that wait behind this one in the same client, which report it at their timeout.
    pub(crate) latest_error: LatestError,
}

impl AcquireOptions {
    /// A fresh owner value for one attempt.
    pub(crate) fn owner(&self, entropy: &dyn Entropy) -> Owner {
        let owner = entropy.owner();
        let owner = self.role.map_or(owner, |role| role.record(owner));
        self.size.map_or(owner, |size| size.record(owner))
    }

    /// How long an attempt that starts now may wait in the service's queue.
    pub(crate) fn queue_wait(&self, clock: &dyn Clock) -> Wait {
        match self.deadline {
            _ if self.max_attempts == Some(1) => Wait::No,
            Some(at) => Wait::AtMost(at.since(clock.now())),
            None => Wait::Forever,
        }
    }
}

/// How long an attempt may wait in the queue of PostgreSQL, etcd or ZooKeeper.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Wait {
    No,
    AtMost(Duration),
    Forever,
}

/// The latest reason why a lock cannot be acquired. Clones share it. The default value records nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct LatestError(Option<Arc<Mutex<Option<AcquireError>>>>);

impl LatestError {
    pub(crate) fn new() -> Self {
        Self(Some(Arc::default()))
    }

    fn error(&self) -> Option<MutexGuard<'_, Option<AcquireError>>> {
        self.0.as_ref().map(|shared| shared.lock())
    }

    pub(crate) fn set(&self, error: AcquireError) {
        if let Some(mut latest) = self.error() {
            *latest = Some(error);
        }
    }

    pub(crate) fn get(&self) -> Option<AcquireError> {
        self.error()?.clone()
    }

    /// Clears the error, so that the allocation can be reused for another lock.
    pub(crate) fn cleared(self) -> Self {
        if let Some(mut latest) = self.error() {
            *latest = None;
        }
        self
    }
}
