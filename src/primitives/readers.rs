//! Finds the current readers of a read-write lock, whose own name does not show them.

use std::fmt;

use futures_util::future::{BoxFuture, try_join_all};

use crate::lease::error::ConfigError;
use crate::lock::{DistributedLock, LockState, Overview};
use crate::proto::primitives::rwlock::{GRACE, GateHolder, GateWait, MAX_READERS, reader_name};

/// What [`DistributedLock::readers`] found. It displays as a clause for an error message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Readers(Vec<String>);

impl DistributedLock {
    /// The readers that hold the read-write lock `name`, for diagnostics. The answer can be outdated when it
    /// arrives, and omits a reader whose lock too few nodes report.
    ///
    /// # Errors
    /// If the name is invalid.
    pub async fn readers(&self, name: impl AsRef<str>) -> Result<Readers, ConfigError> {
        let name = name.as_ref();
        check_name(self, name)?;
        let slots = (0..MAX_READERS).map(|index| reader_name(name, index)).collect();
        let slots = self.possibly_held(slots).await;
        let held = |lock: String| async move {
            let state = Overview::of(&self.inspect(&lock).await?, self.quorum()).state;
            Ok::<_, ConfigError>((state == LockState::Held).then_some(lock))
        };
        Ok(Readers(try_join_all(slots.into_iter().map(held)).await?.into_iter().flatten().collect()))
    }
}

impl Readers {
    /// The name of each reader's own lock.
    pub fn locks(&self) -> &[String] {
        &self.0
    }
}

impl fmt::Display for Readers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.locks() {
            [] => f.write_str("it has no readers"),
            [lock] => write!(f, "its reader holds the lock {lock:?}"),
            [first, .., last] if self.0.len() == MAX_READERS as usize => {
                write!(
                    f,
                    "it has reached its limit of {MAX_READERS} readers, which hold the locks {first:?} to {last:?}"
                )
            }
            locks => write!(f, "its readers hold the locks {locks:?}"),
        }
    }
}

/// Completes when a reader's `try_acquire` should give up and leave the gate's queue.
pub(super) fn until_refused<'a>(locks: &'a DistributedLock, name: &'a str) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let mut policy = GateWait::default();
        let is_full = |all: Readers| all.0.len() == MAX_READERS as usize;
        loop {
            locks.clock().sleep(GRACE).await;
            if !policy.continues(gate_holder(locks, name).await.unwrap_or(GateHolder::Unknown))
                || policy.is_stalled() && locks.readers(name).await.is_ok_and(is_full)
            {
                return;
            }
        }
    })
}

async fn gate_holder(locks: &DistributedLock, name: &str) -> Option<GateHolder> {
    let gate = Overview::of(&locks.inspect(name).await.ok()?, locks.quorum());
    match gate.state {
        LockState::Free => Some(GateHolder::Nobody),
        _ => gate.holder?.parse().ok().map(GateHolder::Owner),
    }
}

/// Checks that the name and those of its readers' locks are valid.
pub(super) fn check_name(locks: &DistributedLock, name: &str) -> Result<(), ConfigError> {
    locks.check_derived(name, &reader_name(name, MAX_READERS - 1))
}
