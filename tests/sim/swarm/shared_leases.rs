//! Tasks that share leases between processes: any of them may extend, check, release or break any lease,
//! also one that has ended.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redfence::lock::PortableLease;
use redfence::lock::clock::Clock;

use crate::world::caller::{Caller, LeaseHandle};

/// The lock for which these tasks compete.
pub(super) const SHARED_LOCK: &str = "shared";

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct LeaseSharing {
    /// Leases are acquired and extended for the run's TTL, or for up to this many times as long.
    pub(crate) max_ttl_factor: u32,
    /// The share of calls that release or break a lease.
    pub(crate) revoke_probability: f64,
}

/// The lease handles that the tasks have published. Clones share them.
#[derive(Clone, Default)]
pub(super) struct LeaseRegistry(Arc<Mutex<RegistryState>>);

#[derive(Default)]
struct RegistryState {
    handles: Vec<LeaseHandle>,
    closed: bool,
}

impl LeaseRegistry {
    fn state(&self) -> MutexGuard<'_, RegistryState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Signals the end of the faults. Every task stops after its current call.
    pub(super) fn close(&self) {
        self.state().closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state().closed
    }

    /// The newest handle, or sometimes one of the two before it.
    fn pick(&self, rng: &mut fastrand::Rng) -> Option<LeaseHandle> {
        let age = if rng.bool() { 0 } else { rng.usize(..3) };
        self.state().handles.iter().rev().take(age + 1).next_back().copied()
    }

    /// Makes random calls on the published leases until the registry is closed.
    pub(super) async fn run_task(
        self,
        caller: Caller,
        lease_sharing: LeaseSharing,
        ttl: Duration,
        mut rng: fastrand::Rng,
    ) {
        let mut resumed: Vec<PortableLease> = Vec::new();
        while !self.is_closed() {
            caller.clock.sleep(ttl.mul_f64(0.6 * rng.f64())).await;
            let ttl = ttl * if rng.u8(..4) == 0 { rng.u32(1..=lease_sharing.max_ttl_factor) } else { 1 };
            let Some(handle) = self.pick(&mut rng).filter(|_| rng.u8(..3) > 0) else {
                let acquired = caller.acquire(SHARED_LOCK, ttl, Duration::ZERO).await;
                self.state().handles.extend(acquired);
                continue;
            };
            // A server that has not granted a lease resumes it for every request.
            if rng.bool() {
                resumed.retain(|lease| lease.owner() != handle.owner);
            }
            if !resumed.iter().any(|lease| lease.owner() == handle.owner) {
                resumed.extend(caller.resume(handle).await);
            }
            let lease = resumed.iter().find(|lease| lease.owner() == handle.owner);
            match (rng.f64() < lease_sharing.revoke_probability, rng.u8(..6), lease) {
                (true, 0, _) => _ = caller.break_lock("counter-0").await,
                (true, 1 | 2, _) => _ = caller.break_lock(SHARED_LOCK).await,
                (true, 3 | 4, Some(lease)) => _ = caller.release(lease).await,
                (true, ..) => caller.release_owner(handle).await,
                (false, 0, Some(lease)) => _ = caller.verify(handle, lease).await,
                (false, 1..=3, Some(lease)) => _ = caller.extend(handle, lease, ttl).await,
                (false, ..) => _ = caller.extend_owner(handle, ttl).await,
            }
        }
    }
}
