//! Continues one acquisition over several requests.
//!
//! A request waits for at most a minute. If each started a new acquisition, the waiter would return to the
//! end of the queue every time. The unfinished future is therefore parked until the waiter's next request.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use futures_util::future::BoxFuture;
use redfence::lock::error::AcquireError;
use redfence::sync::Mutex;

use super::lease::{ClientLease, ClientLeases};
use crate::service::leases::LeaseOptions;
use crate::service::locks::{LeaseKind, LockTarget, NotAcquired};

/// The header with which a client names its waiter.
pub(super) const WAITER_HEADER: &str = "redfence-waiter";

/// The longest value of that header.
pub(super) const MAX_WAITER_BYTES: usize = 64;

/// How long an acquisition stays parked without a request. At the head of the queue it delays others that
/// long.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The acquisition has no timeout of its own. It ends when the client stops sending requests.
const UNLIMITED_WAIT: Duration = Duration::from_hours(365 * 24);

type AcquireResult = Result<Vec<ClientLease>, NotAcquired>;

/// A request continues an acquisition only if all of this is the same.
#[derive(Clone, PartialEq, Eq, Hash)]
struct AcquisitionKey {
    client: String,
    waiter: Vec<u8>,
    lock_name: String,
    kind: LeaseKind,
    options: LeaseOptions,
}

/// Acquisitions between two requests. Each counts against `--max-leases`.
pub(super) struct ParkedAcquisitions {
    leases: ClientLeases,
    state: Mutex<ParkedState>,
}

#[derive(Default)]
struct ParkedState {
    last_serial: u64,
    acquisitions: HashMap<AcquisitionKey, (u64, BoxFuture<'static, AcquireResult>)>,
}

impl ParkedAcquisitions {
    pub(super) fn new(leases: ClientLeases) -> Arc<Self> {
        Arc::new(Self { leases, state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, ParkedState> {
        self.state.lock()
    }

    /// Like [`ClientLeases::acquire`], but continues the wait of this waiter's previous request.
    /// `None` if the wait continues and there is no error to report.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        waiter: &[u8],
        target: &LockTarget<'_>,
        options: LeaseOptions,
        wait: Duration,
    ) -> Option<AcquireResult> {
        let key = AcquisitionKey {
            client: target.client.name.to_string(),
            waiter: waiter.to_vec(),
            lock_name: target.name.to_owned(),
            kind: target.kind.clone(),
            options,
        };
        if wait.is_zero() {
            // Drop the parked acquisition if it may hold locks, which would block this attempt and other
            // clients.
            if key.kind.holds_while_waiting() {
                let parked = self.state().acquisitions.remove(&key);
                drop(parked);
            }
            return Some(self.leases.acquire(target, key.options, wait).await);
        }
        let parked = self.state().acquisitions.remove(&key);
        let mut acquiring = parked.map_or_else(|| self.start(&key, target), |(_, acquiring)| acquiring);
        tokio::select! {
            biased;
            acquired = &mut acquiring => return Some(acquired),
            () = self.leases.service.clock.sleep(wait) => {}
        }
        // Skip the separate attempt below, which would only conflict with the locks that this acquisition
        // already holds.
        if key.kind.holds_while_waiting() {
            self.park(key, acquiring);
            return None;
        }
        // Make a separate attempt, so that the response can report why the lock is unavailable.
        let mut acquired = tokio::select! {
            biased;
            acquired = &mut acquiring => return Some(acquired),
            acquired = self.leases.acquire(target, key.options.clone(), Duration::ZERO) => acquired,
        };
        if let Err(NotAcquired::Lock(
            AcquireError::Contended { waited, .. } | AcquireError::NoQuorum { waited, .. },
        )) = &mut acquired
        {
            *waited += wait;
        }
        if acquired.is_err() {
            self.park(key, acquiring);
        }
        Some(acquired)
    }

    fn start(&self, key: &AcquisitionKey, target: &LockTarget<'_>) -> BoxFuture<'static, AcquireResult> {
        let leases = self.leases.clone();
        let client = target.client.clone();
        let key = key.clone();
        Box::pin(async move {
            let target = LockTarget {
                service: &leases.service,
                client: &client,
                name: &key.lock_name,
                kind: key.kind,
            };
            leases.acquire(&target, key.options, UNLIMITED_WAIT).await
        })
    }

    fn park(self: &Arc<Self>, key: AcquisitionKey, acquiring: BoxFuture<'static, AcquireResult>) {
        let mut state = self.state();
        state.last_serial += 1;
        let parked = Arc::clone(self);
        let serial = state.last_serial;
        state.acquisitions.insert(key.clone(), (serial, acquiring));
        tokio::spawn(async move {
            let service = &parked.leases.service;
            service.stop.run_until_cancelled(service.clock.sleep(GRACE_PERIOD)).await;
            let mut state = parked.state();
            if state.acquisitions.get(&key).is_some_and(|(latest, _)| *latest == serial) {
                state.acquisitions.remove(&key);
            }
        });
    }
}
