//! What the clients of one key have asked and were told, and when.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex, MutexGuard};

use redfence::lock::clock::{Clock, SystemClock};

use super::request::{Reply, Request};

/// The start or the end of a call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    /// Orders the events of a history exactly, which a clock cannot.
    pub(super) position: usize,
    /// The wall clock in microseconds. It only bounds the expiry of values.
    pub(super) time: i64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) client: usize,
    pub(super) request: Request,
    pub(super) start: Event,
    /// `None` for an open call, whose outcome is unknown. It may take effect at any later time, or never.
    pub(super) end: Option<(Event, Reply)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) calls: Vec<Call>,
    /// How many requests have returned an error.
    pub(super) failures: usize,
}

impl History {
    /// The calls that have a reply, each with its end.
    pub(super) fn answered(&self) -> impl Iterator<Item = (&Call, Event, Reply)> {
        self.calls.iter().filter_map(|call| call.end.map(|(end, reply)| (call, end, reply)))
    }

    /// The history as it was after the event at `position`.
    pub(super) fn until(&self, position: usize) -> Self {
        let started = self.calls.iter().filter(|call| call.start.position <= position);
        let cut = |call: &Call| Call { end: call.end.filter(|(end, _)| end.position <= position), ..*call };
        Self { calls: started.map(cut).collect(), ..*self }
    }
}

impl fmt::Display for History {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut calls = self.calls.clone();
        calls.sort_by_key(|call| call.start.position);
        for Call { client, request, start, end } in calls {
            write!(
                formatter,
                "client {client}, event {} at {}: {request:?}\n    ",
                start.position, start.time
            )?;
            match end {
                Some((end, reply)) => {
                    writeln!(formatter, "event {} at {}: {reply:?}", end.position, end.time)?
                }
                None => writeln!(formatter, "open")?,
            }
        }
        Ok(())
    }
}

/// Collects a history from concurrent clients.
#[derive(Default)]
pub(super) struct Recorder {
    events: AtomicUsize,
    history: Mutex<History>,
}

impl Recorder {
    /// Take one event before a request is sent, and one after its reply has arrived.
    pub(super) fn event(&self) -> Event {
        Event { position: self.events.fetch_add(1, Ordering::SeqCst), time: now() }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("no client has panicked")
    }
}

/// The wall clock in microseconds. The stores under test run on this machine, and share it.
pub(super) fn now() -> i64 {
    static CLOCK: LazyLock<SystemClock> = LazyLock::new(SystemClock::default);
    CLOCK.unix_micros().cast_signed()
}
