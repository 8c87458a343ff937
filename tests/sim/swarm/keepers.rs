//! Tasks that share leases between processes: any of them may extend, check, release or break any lease,
//! also one that has ended.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redfence::lock::PortableLease;
use redfence::lock::clock::Clock;

use crate::world::stateless::{Caller, Handle};

/// The lock that all keepers want.
pub(super) const SHARED: &str = "shared";

/// How the keepers of one run behave.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Keeping {
    /// Leases are acquired and extended for the run's TTL, or for up to this many times as long.
    pub(crate) longest: u32,
    /// The share of calls that release or break a lease.
    pub(crate) revoking: f64,
}

/// The handles that keepers have published. Clones are the same board.
#[derive(Clone, Default)]
pub(super) struct Board(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    handles: Vec<Handle>,
    closed: bool,
}

impl Board {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the heal. Every keeper stops after its current call.
    pub(super) fn close(&self) {
        self.inner().closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.inner().closed
    }

    /// The newest handle, or sometimes one of the two before it.
    fn pick(&self, dice: &mut fastrand::Rng) -> Option<Handle> {
        let age = if dice.bool() { 0 } else { dice.usize(..3) };
        self.inner().handles.iter().rev().take(age + 1).next_back().copied()
    }

    /// One keeper.
    pub(super) async fn keep(self, caller: Caller, keeping: Keeping, ttl: Duration, mut dice: fastrand::Rng) {
        let mut resumed: Vec<PortableLease> = Vec::new();
        while !self.is_closed() {
            caller.clock.sleep(ttl.mul_f64(0.6 * dice.f64())).await;
            let ttl = ttl * if dice.u8(..4) == 0 { dice.u32(1..=keeping.longest) } else { 1 };
            let Some(handle) = self.pick(&mut dice).filter(|_| dice.u8(..3) > 0) else {
                let acquired = caller.acquire(SHARED, ttl, Duration::ZERO).await;
                self.inner().handles.extend(acquired);
                continue;
            };
            if !resumed.iter().any(|lease| lease.owner() == handle.owner) {
                resumed.extend(caller.resume(handle).await);
            }
            let lease = resumed.iter().find(|lease| lease.owner() == handle.owner);
            match (dice.f64() < keeping.revoking, dice.u8(..6), lease) {
                (true, 0, _) => _ = caller.break_lock("counter-0").await,
                (true, 1 | 2, _) => _ = caller.break_lock(SHARED).await,
                (true, 3 | 4, Some(lease)) => _ = caller.release(lease).await,
                (true, ..) => caller.release_owner(handle).await,
                (false, 0, Some(lease)) => _ = caller.verify(handle, lease).await,
                (false, 1..=3, Some(lease)) => _ = caller.extend(handle, lease, ttl).await,
                (false, ..) => _ = caller.extend_owner(handle, ttl).await,
            }
        }
    }
}
