//! A service for tests that use only its store.

#![expect(clippy::disallowed_methods, reason = "Tokio's clock is paused")]

use std::sync::Arc;

use redfence::DistributedLock;
use redfence::memory::InProcessStore;
use tokio::time::Instant;

use super::Service;
use super::virtual_clock::VirtualClock;

pub(super) fn test_service() -> Service {
    // No server can listen on this port.
    let locks =
        DistributedLock::builder().nodes(["redis://127.0.0.1:0"]).allow_weak_quorum(true).build().unwrap();
    Service::new(locks, Arc::new(InProcessStore::default()), Arc::new(VirtualClock(Instant::now())), 0)
}
