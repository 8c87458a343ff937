//! The lock implementations that are compared. A *pair* is one acquire followed by its release.

mod bare_sockets;
mod minimal;

use std::time::Duration;

use redfence::lock::Mode;
use redfence::{DistributedLock, LockGuard};
use tokio::sync::Mutex;

use bare_sockets::BareSockets;
use minimal::Minimal;

/// The default number of nodes.
pub(crate) const NODES: usize = 5;

/// The TTL of every lock.
pub(crate) const TTL: Duration = Duration::from_secs(60);

pub(crate) enum Candidate {
    /// The minimal commands, sent through the `redis` crate.
    Minimal(Minimal),
    /// The same commands on bare sockets. It cannot run pairs concurrently.
    BareSockets(Mutex<BareSockets>),
    Rslock(rslock::LockManager),
    Redfence(DistributedLock),
}

impl Candidate {
    pub(crate) async fn minimal(urls: &[String]) -> Self {
        Self::Minimal(Minimal::connect(urls).await)
    }

    pub(crate) async fn bare_sockets(urls: &[String]) -> Self {
        Self::BareSockets(Mutex::new(BareSockets::connect(urls).await))
    }

    pub(crate) fn rslock(urls: &[String]) -> Self {
        Self::Rslock(rslock::LockManager::new(urls.to_vec()))
    }

    pub(crate) fn redfence(urls: &[String], mode: Mode) -> Self {
        // Long enough for a profiler, under which everything takes fifty times as long.
        let builder = DistributedLock::builder().nodes(urls).mode(mode).ttl(TTL).allow_weak_quorum(true);
        let locks = builder.node_timeout(Duration::from_secs(10)).build();
        Self::Redfence(locks.expect("a lock"))
    }

    /// Acquires and releases once. Nobody else wants the lock.
    pub(crate) async fn pair(&self, lock_name: &str) {
        match self {
            Self::Minimal(minimal) => minimal.pair(lock_name).await,
            Self::BareSockets(bare_sockets) => bare_sockets.lock().await.pair(lock_name).await,
            Self::Rslock(locks) => {
                let lock = locks.lock(lock_name, TTL).await.expect("nobody else is here");
                locks.unlock(&lock).await;
            }
            Self::Redfence(locks) => {
                let guard = locks.try_acquire(lock_name).await.expect("nobody else is here");
                guard.release().await;
            }
        }
    }
}

/// The handle with which a candidate releases its lock.
pub(crate) enum HeldLock {
    Owner(String),
    Rslock(rslock::Lock),
    Guard(LockGuard),
}

impl Candidate {
    /// Waits for the lock. `BareSockets` does not support this.
    pub(crate) async fn acquire(&self, lock_name: &str) -> HeldLock {
        match self {
            Self::Minimal(minimal) => HeldLock::Owner(minimal.acquire(lock_name).await),
            Self::Redfence(locks) => {
                HeldLock::Guard(locks.acquire(lock_name).await.expect("all nodes are there"))
            }
            Self::Rslock(locks) => {
                HeldLock::Rslock(locks.acquire_no_guard(lock_name, TTL).await.expect("all nodes are there"))
            }
            Self::BareSockets(_) => unreachable!("it makes pairs only"),
        }
    }

    pub(crate) async fn release(&self, lock_name: &str, held: HeldLock) {
        match (self, held) {
            (Self::Minimal(minimal), HeldLock::Owner(owner)) => minimal.release(lock_name, &owner).await,
            (Self::Rslock(locks), HeldLock::Rslock(lock)) => locks.unlock(&lock).await,
            (_, HeldLock::Guard(guard)) => {
                guard.release().await;
            }
            _ => unreachable!("it is another's"),
        }
    }
}
