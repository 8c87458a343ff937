//! The requests that wait for a lock at this server, for operators.
//!
//! A lock's wait list has only the first of them. The server therefore posts the others on the nodes, where every
//! overview finds them.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use redfence::DistributedLock;
use redfence::lock::clock::Clock;
use redfence::lock::{Label, LockState, Overview};
use redfence::sync::Mutex;
use serde::{Deserialize, Serialize};

/// A request is shown once it has waited this long, and the posted list changes at most this often.
const INTERVAL: Duration = Duration::from_millis(250);

/// How often a list that has not changed is posted again, and how long it outlasts a server that was killed.
const REFRESH: Duration = Duration::from_secs(2);
const POSTED_FOR: Duration = Duration::from_secs(5);

/// How many waiters a server shows.
const MAX_SHOWN: usize = 10_000;

/// One request that waits for one lock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Waiter {
    pub(crate) lock_name: String,
    pub(crate) label: String,
    pub(crate) since: SystemTime,
    /// Whether it can hold this lock while it waits for another.
    may_hold: bool,
}

pub(crate) struct Waiters {
    locks: DistributedLock,
    clock: Arc<dyn Clock>,
    server_id: String,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last_serial: u64,
    requests: BTreeMap<u64, Vec<Waiter>>,
    is_posting: bool,
}

/// Dropping it ends the wait.
struct Listed<'a> {
    waiters: &'a Waiters,
    serial: u64,
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.waiters.state().requests.remove(&self.serial);
    }
}

impl Waiters {
    pub(super) fn new(locks: DistributedLock, clock: Arc<dyn Clock>, server_id: String) -> Arc<Self> {
        Arc::new(Self { locks, clock, server_id, state: Mutex::default() })
    }

    /// Awaits an acquisition, and lists it under `lock_names` if it takes long.
    pub(crate) async fn list_during<T>(
        self: &Arc<Self>,
        lock_names: impl FnOnce() -> Vec<String>,
        label: &str,
        may_hold: bool,
        acquiring: impl Future<Output = T>,
    ) -> T {
        let since = UNIX_EPOCH + Duration::from_micros(self.clock.unix_micros());
        let listing = async {
            self.clock.sleep(INTERVAL).await;
            let label = Label::text_of(label);
            let waiter = |lock_name| Waiter { lock_name, label: label.clone(), since, may_hold };
            let _listed = self.insert(lock_names().into_iter().map(waiter).collect());
            std::future::pending().await
        };
        tokio::select! {
            biased;
            acquired = acquiring => acquired,
            never = listing => never,
        }
    }

    fn insert(self: &Arc<Self>, request: Vec<Waiter>) -> Listed<'_> {
        let mut state = self.state();
        state.last_serial += 1;
        let serial = state.last_serial;
        state.requests.insert(serial, request);
        if !std::mem::replace(&mut state.is_posting, true) {
            tokio::spawn(Arc::clone(self).post());
        }
        Listed { waiters: self, serial }
    }

    /// Ends once no request waits.
    async fn post(self: Arc<Self>) {
        let mut posted = Vec::new();
        let mut posted_at = self.clock.now();
        loop {
            let own = without_single_waiters(self.own());
            let is_due = !own.is_empty() && self.clock.now().since(posted_at) >= REFRESH;
            if own != posted || is_due {
                let text = if own.is_empty() { None } else { serde_json::to_string(&own).ok() };
                self.locks.post_waiters(&self.server_id, &text.unwrap_or_default(), POSTED_FOR).await;
                posted = own;
                posted_at = self.clock.now();
            }
            if posted.is_empty() && self.stop_posting() {
                return;
            }
            self.clock.sleep(INTERVAL).await;
        }
    }

    /// Returns false if a request has begun to wait meanwhile.
    fn stop_posting(&self) -> bool {
        let mut state = self.state();
        state.is_posting = !state.requests.is_empty();
        !state.is_posting
    }

    fn own(&self) -> Vec<Waiter> {
        self.state().requests.values().flatten().take(MAX_SHOWN).cloned().collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// The wait list already has a server's only waiter for a lock.
fn without_single_waiters(mut waiters: Vec<Waiter>) -> Vec<Waiter> {
    let mut counts = BTreeMap::<String, usize>::new();
    for waiter in &waiters {
        *counts.entry(waiter.lock_name.clone()).or_default() += 1;
    }
    waiters.retain(|waiter| counts[&waiter.lock_name] > 1);
    waiters
}

/// The waiters at all servers, by lock.
#[derive(Default)]
pub(crate) struct AllWaiters(BTreeMap<String, Vec<Waiter>>);

impl AllWaiters {
    /// `own` are those of the calling server, if the caller is one.
    pub(crate) async fn read(locks: &DistributedLock, own: Option<&Waiters>) -> Self {
        let mut posted = locks.posted_waiters().await;
        let mut waiters = Vec::new();
        if let Some(own) = own {
            posted.remove(&own.server_id);
            waiters = own.own();
        }
        for text in posted.values() {
            waiters.extend(serde_json::from_str::<Vec<Waiter>>(text).unwrap_or_default());
        }
        waiters.sort_by_key(|waiter| waiter.since);
        let mut all = Self::default();
        for waiter in waiters {
            all.0.entry(waiter.lock_name.clone()).or_default().push(waiter);
        }
        all
    }

    /// Whether the label of one of a lock's waiters contains `text`.
    pub(crate) fn has_label_with(&self, lock_name: &str, text: &str) -> bool {
        self.0.get(lock_name).into_iter().flatten().any(|waiter| waiter.label.contains(text))
    }

    /// The labels of a lock's waiters, and since when they wait: those of its wait list, and then the others.
    pub(crate) fn of(&self, lock_name: &str, lock: &Overview) -> Vec<(String, SystemTime)> {
        let mut others: Vec<_> = self.0.get(lock_name).into_iter().flatten().collect();
        let mut all = Vec::new();
        for listed in &lock.waiters {
            if let Some(index) = others.iter().position(|other| other.label == listed.label.text) {
                others.remove(index);
            }
            all.push((listed.label.text.clone(), listed.label.since));
        }
        let holder = lock.label.as_ref().map(|label| &label.text);
        if let Some(index) = others.iter().position(|other| other.may_hold && Some(&other.label) == holder) {
            others.remove(index);
        }
        // A request for several locks waits for none that is free.
        if lock.state != LockState::Free {
            all.extend(others.into_iter().map(|other| (other.label.clone(), other.since)));
        }
        all
    }
}
