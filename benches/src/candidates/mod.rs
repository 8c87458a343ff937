//! Who makes the pairs of acquire and release.

mod minimal;
mod wire;

use std::time::Duration;

use redfence::lock::Mode;
use redfence::{DistributedLock, LockGuard};
use tokio::sync::Mutex;

use minimal::Minimal;
use wire::Wire;

/// Nodes of a candidate, if a table does not say otherwise.
pub(crate) const NODES: usize = 5;

/// The TTL of every lock.
pub(crate) const TTL: Duration = Duration::from_secs(60);

pub(crate) enum Candidate {
    /// The least that the Redis client can do.
    Minimal(Minimal),
    /// The least that sockets can do. One pair at a time.
    Wire(Mutex<Wire>),
    Rslock(rslock::LockManager),
    Redfence(DistributedLock),
}

impl Candidate {
    pub(crate) async fn minimal(urls: &[String]) -> Self {
        Self::Minimal(Minimal::connect(urls).await)
    }

    pub(crate) async fn wire(urls: &[String]) -> Self {
        Self::Wire(Mutex::new(Wire::connect(urls).await))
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
    pub(crate) async fn pair(&self, resource: &str) {
        match self {
            Self::Minimal(minimal) => minimal.pair(resource).await,
            Self::Wire(wire) => wire.lock().await.pair(resource).await,
            Self::Rslock(locks) => {
                let lock = locks.lock(resource, TTL).await.expect("nobody else is here");
                locks.unlock(&lock).await;
            }
            Self::Redfence(locks) => {
                let guard = locks.try_acquire(resource).await.expect("nobody else is here");
                guard.release().await;
            }
        }
    }
}

/// What a candidate holds that has waited for the lock.
pub(crate) enum Held {
    Owner(String),
    Rslock(rslock::Lock),
    Guard(LockGuard),
}

impl Candidate {
    /// Waits for the lock. Not every candidate can.
    pub(crate) async fn acquire(&self, resource: &str) -> Held {
        match self {
            Self::Minimal(minimal) => Held::Owner(minimal.acquire(resource).await),
            Self::Redfence(locks) => Held::Guard(locks.acquire(resource).await.expect("all nodes are there")),
            Self::Rslock(locks) => {
                Held::Rslock(locks.acquire_no_guard(resource, TTL).await.expect("all nodes are there"))
            }
            Self::Wire(_) => unreachable!("it makes pairs only"),
        }
    }

    pub(crate) async fn release(&self, resource: &str, held: Held) {
        match (self, held) {
            (Self::Minimal(minimal), Held::Owner(owner)) => minimal.release(resource, &owner).await,
            (Self::Rslock(locks), Held::Rslock(lock)) => locks.unlock(&lock).await,
            (_, Held::Guard(guard)) => {
                guard.release().await;
            }
            _ => unreachable!("it is another's"),
        }
    }
}

/// How many of so many nodes are a quorum.
pub(crate) const fn quorum(nodes: usize) -> usize {
    nodes / 2 + 1
}
