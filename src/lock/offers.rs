//! Lets the first waiter of a semaphore pass free permits to the next waiters of its process.
//!
//! Waiters pass through the semaphore's queue one at a time, at several round trips each. Without offers,
//! that would limit the rate of admissions, however many permits are free.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::mpsc;

use crate::proto::semaphore::Size;

type Semaphore = (String, Size);

#[derive(Debug, Default)]
pub(super) struct Offers(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    issued: u64,
    /// In order of arrival.
    waiters: HashMap<Semaphore, BTreeMap<u64, mpsc::Sender<u32>>>,
}

/// One waiter's registration. Dropping it ends the offers.
pub(super) struct Inbox<'a> {
    offers: &'a Offers,
    semaphore: Semaphore,
    serial: u64,
    permits: mpsc::Receiver<u32>,
}

impl Offers {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn register(&self, name: &str, size: Size) -> Inbox<'_> {
        let (semaphore, (sender, permits)) = ((name.to_owned(), size), mpsc::channel(1));
        let mut state = self.state();
        state.issued += 1;
        let serial = state.issued;
        state.waiters.entry(semaphore.clone()).or_default().insert(serial, sender);
        Inbox { offers: self, semaphore, serial, permits }
    }

    /// Offers one of these permits to each of the earliest waiters.
    pub(super) fn make(&self, name: &str, size: Size, permits: impl Iterator<Item = u32>) {
        let state = self.state();
        let waiters = state.waiters.get(&(name.to_owned(), size)).into_iter().flat_map(BTreeMap::values);
        for (waiter, permit) in waiters.zip(permits) {
            // It may not have read its previous offer yet.
            let _ = waiter.try_send(permit);
        }
    }
}

impl Inbox<'_> {
    /// The index of a permit that was free a moment ago.
    pub(super) async fn next(&mut self) -> Option<u32> {
        self.permits.recv().await
    }
}

impl Drop for Inbox<'_> {
    fn drop(&mut self) {
        let mut state = self.offers.state();
        let Some(waiters) = state.waiters.get_mut(&self.semaphore) else { return };
        waiters.remove(&self.serial);
        if waiters.is_empty() {
            state.waiters.remove(&self.semaphore);
        }
    }
}
