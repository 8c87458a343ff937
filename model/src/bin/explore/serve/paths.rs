//! A cache of shortest paths, which are searched on demand in background threads.

#![allow(clippy::disallowed_methods, reason = "how long a search may take is no part of any state")]

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use redfence_model::check::Control;
use redfence_model::registry;
use redfence_model::trace::Error;
use tokio::time::Instant;

use super::error::PageError;

/// How long a page waits for its search before it reports progress instead.
pub(super) const A_MOMENT: Duration = Duration::from_millis(900);
/// How long an export or a comparison waits for its search.
pub(super) const TO_THE_END: Duration = Duration::from_secs(90);

/// The limit on concurrent searches.
const MAX_RUNS: usize = 2;
/// Bounds of one search.
const MAX_STATES: u64 = 8_000_000;
const LONGEST: Duration = Duration::from_secs(90);
/// A search stops after `MAX_IDLE_POLLS` of these intervals without a request for its result.
const PERIOD: Duration = Duration::from_millis(100);
const UNWATCHED: u32 = 300;
/// How long a timeout stays cached. The search is then retried, since the machine may have been busy.
const NOT_NOW: Duration = Duration::from_secs(5);

/// Retries `request` while its error is temporary. Unlike a page, a download cannot reload itself.
pub(super) fn patiently<T>(ask: impl Fn() -> Result<T, PageError>) -> Result<T, PageError> {
    let begun = Instant::now();
    loop {
        match ask() {
            // No sleep is needed: `request` waits before it returns a temporary error.
            Err(error) if error.is_soon() && begun.elapsed() < TO_THE_END => {}
            answer => return answer,
        }
    }
}

type Name = (&'static str, &'static str);

/// The results of completed searches, and the searches in progress.
#[derive(Clone, Default)]
pub(super) struct Paths {
    cache: Arc<Cache>,
}

#[derive(Default)]
struct Cache {
    entries: Mutex<HashMap<Name, Entry>>,
    news: Condvar,
}

enum Entry {
    Searching {
        control: Control,
        unwatched: u32,
    },
    Found(Option<Vec<usize>>),
    /// The search reached its state limit, which is final, or its time limit, which is cached for a while.
    TooLong {
        states: u64,
        until: Option<Instant>,
    },
}

impl Entry {
    fn is_over(&self) -> bool {
        matches!(self, Self::TooLong { until: Some(until), .. } if *until <= Instant::now())
    }
}

impl Cache {
    fn entries(&self) -> MutexGuard<'_, HashMap<Name, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Paths {
    /// The shortest path to a violation or an instance of the property, if there is one. Waits up to
    /// `timeout` for the search to start, and as long again for its result.
    pub(super) fn shortest(
        &self,
        scenario: &registry::Entry,
        property: &'static str,
        node_timeout: Duration,
    ) -> Result<Option<Vec<usize>>, PageError> {
        let name = (scenario.name, property);
        let full = |entries: &mut HashMap<Name, Entry>| {
            !entries.contains_key(&name) && under_way(entries) >= MAX_RUNS
        };
        let waited = self.cache.news.wait_timeout_while(self.cache.entries(), node_timeout, full);
        let (mut entries, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
        if timeout.timed_out() {
            return Err(PageError::soon(StatusCode::ACCEPTED, "waiting for another search to end"));
        }
        self.begin(&mut entries, scenario, property);
        let searching = |entries: &mut HashMap<Name, Entry>| match entries.get_mut(&name) {
            Some(Entry::Searching { unwatched, .. }) => {
                *unwatched = 0;
                true
            }
            _ => false,
        };
        let (entries, _) = self
            .cache
            .news
            .wait_timeout_while(entries, node_timeout, searching)
            .unwrap_or_else(PoisonError::into_inner);
        match entries.get(&name) {
            Some(Entry::Found(path)) => Ok(path.clone()),
            Some(Entry::TooLong { states, .. }) => Err(PageError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!(
                    "no state found in {states} states, which is as far as this page searches; \
                     `explore trace {} {property}` has no such bound",
                    scenario.name
                ),
            )),
            Some(Entry::Searching { control, .. }) => {
                let states = control.progress.states.load(Ordering::Relaxed);
                let depth = control.progress.depth.load(Ordering::Relaxed);
                Err(PageError::soon(
                    StatusCode::ACCEPTED,
                    format!("searching for the shortest trace: {states} states, {depth} steps deep"),
                ))
            }
            None => Err(PageError::soon(
                StatusCode::SERVICE_UNAVAILABLE,
                "the search was interrupted before it found anything; it restarts on the next request",
            )),
        }
    }

    fn begin(&self, entries: &mut HashMap<Name, Entry>, scenario: &registry::Entry, property: &'static str) {
        let name = (scenario.name, property);
        if entries.get(&name).is_some_and(|entry| !entry.is_over()) {
            return;
        }
        let control = Control::default();
        entries.insert(name, Entry::Searching { control: control.clone(), unwatched: 0 });
        let (cache, scenario) = (self.cache.clone(), scenario.clone());
        std::thread::spawn(move || cache.search(&scenario, property, &control));
    }
}

fn under_way(entries: &HashMap<Name, Entry>) -> usize {
    entries.values().filter(|entry| matches!(entry, Entry::Searching { .. })).count()
}

impl Cache {
    fn search(self: Arc<Self>, scenario: &registry::Entry, property: &'static str, control: &Control) {
        let name = (scenario.name, property);
        let cache = self.clone();
        let watched = control.clone();
        std::thread::spawn(move || cache.watch(name, &watched));
        let search = || scenario.shortest(property, control);
        let found = std::panic::catch_unwind(std::panic::AssertUnwindSafe(search));
        let states = control.progress.states.load(Ordering::Relaxed);
        let mut entries = self.entries();
        let unwatched = match entries.remove(&name) {
            Some(Entry::Searching { unwatched, .. }) => unwatched,
            _ => 0,
        };
        match found {
            Ok(Ok(path)) => {
                entries.insert(name, Entry::Found(path));
            }
            Ok(Err(Error::Ended)) if unwatched < UNWATCHED => {
                let until = (states <= MAX_STATES).then(|| Instant::now() + NOT_NOW);
                entries.insert(name, Entry::TooLong { states, until });
            }
            // The search was abandoned or panicked. The next request starts a new one.
            Ok(Err(_)) | Err(_) => {}
        }
        self.news.notify_all();
    }

    /// Stops the search when it exceeds a limit, or when requests for its result have ceased.
    fn watch(&self, name: Name, control: &Control) {
        let mut periods = 0;
        loop {
            std::thread::sleep(PERIOD);
            periods += 1;
            let mut entries = self.entries();
            let Some(Entry::Searching { unwatched, .. }) = entries.get_mut(&name) else { return };
            *unwatched += 1;
            // Waiting requests wake up and reset `idle_polls`.
            self.news.notify_all();
            let far = control.progress.states.load(Ordering::Relaxed) > MAX_STATES;
            if far || PERIOD * periods > LONGEST || *unwatched >= UNWATCHED {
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
        let asked = |until: Option<Instant>| {
            let paths = Paths::default();
            paths.cache.entries().insert(name, Entry::TooLong { states: 7, until });
            paths.shortest(&scenario, "mutual-exclusion", TO_THE_END)
        };
        assert!(asked(Some(Instant::now() + TO_THE_END)).is_err());
        assert!(asked(None).is_err());
        let path = asked(Some(Instant::now())).expect("an answer").expect("a path");
        assert_eq!(path.len(), 11);
    }
}
