//! Keeps a waiter's place in the queue from one request to the next, because a request waits for at most
//! a minute.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use redfence::lock::error::AcquireError;

use super::lease::{ClientLease, ClientLeases};
use crate::service::leases::Terms;
use crate::service::locks::{Kind, NotAcquired, Resource};

/// The header with which a client names its waiter.
pub(super) const WAITER: &str = "redfence-waiter";

/// The longest value of that header.
pub(super) const MAX_WAITER_BYTES: usize = 64;

/// How long a place is kept without a request. At the head of the queue it delays others that long.
const GRACE: Duration = Duration::from_secs(2);

/// The requests bound the wait, and not the acquisition.
const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 3600);

type Acquired = Result<Vec<ClientLease>, NotAcquired>;

/// A request continues an acquisition only if all of this is the same.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    client: String,
    waiter: Vec<u8>,
    resource: String,
    kind: Kind,
    terms: Terms,
}

/// Acquisitions between two requests. Each counts against `--max-leases`.
pub(super) struct Parked {
    leases: ClientLeases,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    issued: u64,
    acquisitions: HashMap<Key, (u64, BoxFuture<'static, Acquired>)>,
}

impl Parked {
    pub(super) fn new(leases: ClientLeases) -> Arc<Self> {
        Arc::new(Self { leases, state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Like [`ClientLeases::acquire`], but continues the wait of this waiter's previous request.
    /// `None` if the wait continues and its obstacle is unknown.
    pub(super) async fn acquire_as(
        self: &Arc<Self>,
        waiter: &[u8],
        resource: &Resource<'_>,
        terms: Terms,
        wait: Duration,
    ) -> Option<Acquired> {
        let key = Key {
            client: resource.client.name.to_string(),
            waiter: waiter.to_vec(),
            resource: resource.name.to_owned(),
            kind: resource.kind.clone(),
            terms,
        };
        if wait.is_zero() {
            // The parked acquisition would be in the way of this attempt, and of other clients.
            if key.kind.holds_while_waiting() {
                let parked = self.state().acquisitions.remove(&key);
                drop(parked);
            }
            return Some(self.leases.acquire(resource, key.terms, wait).await);
        }
        let parked = self.state().acquisitions.remove(&key);
        let mut acquiring = parked.map_or_else(|| self.start(&key, resource), |(_, acquiring)| acquiring);
        tokio::select! {
            biased;
            acquired = &mut acquiring => return Some(acquired),
            () = self.leases.service.clock.sleep(wait) => {}
        }
        // A separate attempt would only find the locks that this one has taken.
        if key.kind.holds_while_waiting() {
            self.park(key, acquiring);
            return None;
        }
        // A separate attempt finds out what the obstacle is.
        let mut acquired = tokio::select! {
            biased;
            acquired = &mut acquiring => return Some(acquired),
            acquired = self.leases.acquire(resource, key.terms.clone(), Duration::ZERO) => acquired,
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

    fn start(&self, key: &Key, resource: &Resource<'_>) -> BoxFuture<'static, Acquired> {
        let (leases, client, key) = (self.leases.clone(), resource.client.clone(), key.clone());
        Box::pin(async move {
            let resource =
                Resource { service: &leases.service, client: &client, name: &key.resource, kind: key.kind };
            leases.acquire(&resource, key.terms, UNLIMITED).await
        })
    }

    fn park(self: &Arc<Self>, key: Key, acquiring: BoxFuture<'static, Acquired>) {
        let mut state = self.state();
        state.issued += 1;
        let (parked, serial) = (Arc::clone(self), state.issued);
        state.acquisitions.insert(key.clone(), (serial, acquiring));
        tokio::spawn(async move {
            let service = &parked.leases.service;
            service.stop.run_until_cancelled(service.clock.sleep(GRACE)).await;
            let mut state = parked.state();
            if state.acquisitions.get(&key).is_some_and(|(latest, _)| *latest == serial) {
                state.acquisitions.remove(&key);
            }
        });
    }
}
