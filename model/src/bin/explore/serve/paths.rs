//! A cache of shortest paths, which are searched on demand in background threads.

#![allow(clippy::disallowed_methods, reason = "how long a search may take is no part of any state")]

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use redfence_model::checker::registry::{self, Run};
use redfence_model::checker::{Control, now};
use redfence_model::explorer::trace::Error;
use redfence_model::world::question;
use tokio::time::Instant;

use super::error::PageError;

/// How long a page waits for its search before it reports progress instead.
pub(super) const PAGE_TIMEOUT: Duration = Duration::from_millis(900);
/// How long an export or a comparison waits for its search.
pub(super) const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(90);

/// The limit on concurrent searches.
const MAX_SEARCHES: usize = 2;
/// Bounds of one search.
const MAX_STATES: u64 = 8_000_000;
const MAX_SEARCH_TIME: Duration = Duration::from_secs(90);
/// A search stops after `MAX_IDLE_POLLS` of these intervals without a request for its result.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_IDLE_POLLS: u32 = 300;
/// How long a timeout stays cached. The search is then retried, since the machine may have been busy.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Retries `request` while its error is temporary. Unlike a page, a download cannot reload itself.
pub(super) fn retry_while_pending<T>(request: impl Fn() -> Result<T, PageError>) -> Result<T, PageError> {
    let begun = Instant::now();
    loop {
        match request() {
            // No sleep is needed: `request` waits before it returns a temporary error.
            Err(error) if error.is_temporary() && begun.elapsed() < DOWNLOAD_TIMEOUT => {}
            result => return result,
        }
    }
}

type CacheKey = (&'static str, &'static str);

/// The results of completed searches, and the searches in progress.
#[derive(Clone, Default)]
pub(super) struct ShortestPaths {
    cache: Arc<Cache>,
}

#[derive(Default)]
struct Cache {
    entries: Mutex<HashMap<CacheKey, CacheEntry>>,
    changed: Condvar,
}

enum CacheEntry {
    Searching {
        control: Control,
        idle_polls: u32,
    },
    Found(Option<Run>),
    /// The search reached a limit. After the time limit, it may be repeated from `retry_at`; after the state
    /// limit, it is never repeated.
    LimitReached {
        states: u64,
        retry_at: Option<Instant>,
    },
}

impl CacheEntry {
    fn is_retry_due(&self) -> bool {
        matches!(self, Self::LimitReached { retry_at: Some(retry_at), .. } if *retry_at <= Instant::now())
    }
}

impl Cache {
    fn entries(&self) -> MutexGuard<'_, HashMap<CacheKey, CacheEntry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ShortestPaths {
    /// The shortest known run to a violation or an instance of the property, if there is one. Waits up to
    /// `timeout` for the search to start, and as long again for its result.
    pub(super) fn shortest(
        &self,
        scenario: &registry::Entry,
        property: &'static str,
        timeout: Duration,
    ) -> Result<Option<Run>, PageError> {
        let name = (scenario.name, property);
        let full = |entries: &mut HashMap<CacheKey, CacheEntry>| {
            !entries.contains_key(&name) && running_searches(entries) >= MAX_SEARCHES
        };
        let waited = self.cache.changed.wait_timeout_while(self.cache.entries(), timeout, full);
        let (mut entries, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        if wait.timed_out() {
            return Err(PageError::temporary(StatusCode::ACCEPTED, "waiting for another search to end"));
        }
        self.start_search(&mut entries, scenario, property);
        let searching = |entries: &mut HashMap<CacheKey, CacheEntry>| match entries.get_mut(&name) {
            Some(CacheEntry::Searching { idle_polls, .. }) => {
                *idle_polls = 0;
                true
            }
            _ => false,
        };
        let (entries, _) = self
            .cache
            .changed
            .wait_timeout_while(entries, timeout, searching)
            .unwrap_or_else(PoisonError::into_inner);
        match entries.get(&name) {
            Some(CacheEntry::Found(run)) => Ok(run.clone()),
            Some(CacheEntry::LimitReached { states, .. }) => Err(PageError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!(
                    "no state found in {states} states, which is as far as this page searches; \
                     `explore trace {} {property}` has no such bound",
                    scenario.name
                ),
            )),
            Some(CacheEntry::Searching { control, .. }) => {
                let states = control.progress.states.load(Ordering::Relaxed);
                let depth = control.progress.depth.load(Ordering::Relaxed);
                Err(PageError::temporary(
                    StatusCode::ACCEPTED,
                    format!("searching for a trace: {states} states, {depth} steps deep"),
                ))
            }
            None => Err(PageError::temporary(
                StatusCode::SERVICE_UNAVAILABLE,
                "the search was interrupted before it found anything; it restarts on the next request",
            )),
        }
    }

    fn start_search(
        &self,
        entries: &mut HashMap<CacheKey, CacheEntry>,
        scenario: &registry::Entry,
        property: &'static str,
    ) {
        let name = (scenario.name, property);
        if entries.get(&name).is_some_and(|entry| !entry.is_retry_due()) {
            return;
        }
        // A question ends with random runs, unless its search is stopped.
        let deadline = question::is_question(scenario.name).then(|| now() + MAX_SEARCH_TIME);
        let control = Control { deadline, ..Control::default() };
        entries.insert(name, CacheEntry::Searching { control: control.clone(), idle_polls: 0 });
        let cache = self.cache.clone();
        let scenario = scenario.clone();
        std::thread::spawn(move || cache.search(&scenario, property, &control));
    }
}

fn running_searches(entries: &HashMap<CacheKey, CacheEntry>) -> usize {
    entries.values().filter(|entry| matches!(entry, CacheEntry::Searching { .. })).count()
}

impl Cache {
    fn search(self: Arc<Self>, scenario: &registry::Entry, property: &'static str, control: &Control) {
        let name = (scenario.name, property);
        let cache = self.clone();
        let watched = control.clone();
        std::thread::spawn(move || cache.enforce_limits(name, &watched));
        let search = || scenario.run_to(property, control);
        let found = std::panic::catch_unwind(std::panic::AssertUnwindSafe(search));
        let states = control.progress.states.load(Ordering::Relaxed);
        let mut entries = self.entries();
        let idle_polls = match entries.remove(&name) {
            Some(CacheEntry::Searching { idle_polls, .. }) => idle_polls,
            _ => 0,
        };
        match found {
            Ok(Ok(run)) => {
                entries.insert(name, CacheEntry::Found(run));
            }
            Ok(Err(Error::Ended)) if idle_polls < MAX_IDLE_POLLS => {
                let retry_at = (states <= MAX_STATES).then(|| Instant::now() + RETRY_DELAY);
                entries.insert(name, CacheEntry::LimitReached { states, retry_at });
            }
            // The search was abandoned or panicked. The next request starts a new one.
            Ok(Err(_)) | Err(_) => {}
        }
        self.changed.notify_all();
    }

    /// Stops the search when it exceeds a limit, or when requests for its result have ceased.
    fn enforce_limits(&self, name: CacheKey, control: &Control) {
        let mut polls = 0;
        loop {
            std::thread::sleep(POLL_INTERVAL);
            polls += 1;
            let mut entries = self.entries();
            let Some(CacheEntry::Searching { idle_polls, .. }) = entries.get_mut(&name) else { return };
            *idle_polls += 1;
            // Wake the waiting requests, so that they reset `idle_polls`.
            self.changed.notify_all();
            let has_too_many_states = control.progress.states.load(Ordering::Relaxed) > MAX_STATES;
            if has_too_many_states || POLL_INTERVAL * polls > MAX_SEARCH_TIME || *idle_polls >= MAX_IDLE_POLLS
            {
                control.stop.store(true, Ordering::Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_that_ran_out_of_time_is_tried_again_and_one_that_ran_out_of_states_is_not() {
        let scenario = registry::find("s3-empty-restart").expect("a scenario");
        let name = (scenario.name, "mutual-exclusion");
        let request = |retry_at: Option<Instant>| {
            let paths = ShortestPaths::default();
            paths.cache.entries().insert(name, CacheEntry::LimitReached { states: 7, retry_at });
            paths.shortest(&scenario, "mutual-exclusion", DOWNLOAD_TIMEOUT)
        };
        assert!(request(Some(Instant::now() + DOWNLOAD_TIMEOUT)).is_err());
        assert!(request(None).is_err());
        let run = request(Some(Instant::now())).expect("an answer").expect("a run");
        assert_eq!(run.path.len(), 11);
    }
}
