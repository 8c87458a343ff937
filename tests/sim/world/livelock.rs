//! Stops a host that keeps running while simulated time stands still.
//!
//! turmoil advances time only when all tasks of a host wait, so such a run would never end.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::Host;

/// More log entries and clock reads than this at the same time indicate a livelock.
pub(super) const MAX_EVENTS_PER_INSTANT: u32 = 50_000;

/// Counts the events of each instant of one run. Clones share the state.
#[derive(Clone, Default, Debug)]
pub(crate) struct LivelockDetector(Arc<Mutex<DetectorState>>);

#[derive(Default, Debug)]
struct DetectorState {
    /// The true time of the last event.
    instant: u64,
    events: u32,
    livelocked_host: Option<Host>,
}

impl LivelockDetector {
    fn state(&self) -> MutexGuard<'_, DetectorState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts an event at this true time. Beyond the limit it panics, which ends the spinning task.
    pub(super) fn record_event(&self, host: Host, now: u64) {
        let mut state = self.state();
        if state.instant != now {
            state.instant = now;
            state.events = 0;
        }
        state.events += 1;
        // The destructors of the ended task cause events too, and a second panic would abort the process.
        if state.events > MAX_EVENTS_PER_INSTANT && !std::thread::panicking() {
            state.livelocked_host.get_or_insert(host);
            drop(state);
            panic!("{host} does not come to rest");
        }
    }

    /// The first host that exceeded the limit, if any.
    pub(super) fn livelocked_host(&self) -> Option<Host> {
        self.state().livelocked_host
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: Host = Host::Worker(3);

    fn reach_limit(detector: &LivelockDetector, now: u64) {
        (0..MAX_EVENTS_PER_INSTANT).for_each(|_| detector.record_event(HOST, now));
    }

    #[test]
    fn each_instant_has_its_own_limit() {
        let detector = LivelockDetector::default();
        reach_limit(&detector, 1);
        reach_limit(&detector, 2);
        assert_eq!(detector.livelocked_host(), None);
    }

    #[test]
    fn an_event_in_a_destructor_does_not_panic_again() {
        struct EventOnDrop<'a>(&'a LivelockDetector);
        impl Drop for EventOnDrop<'_> {
            fn drop(&mut self) {
                self.0.record_event(HOST, 1);
            }
        }

        let detector = LivelockDetector::default();
        reach_limit(&detector, 1);
        let stopped = std::panic::catch_unwind(|| {
            let _guard = EventOnDrop(&detector);
            detector.record_event(HOST, 1);
        });
        assert!(stopped.is_err());
        assert_eq!(detector.livelocked_host(), Some(HOST));
    }
}
