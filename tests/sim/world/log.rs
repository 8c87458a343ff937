//! The log of all events in simulation order, and a hash of it that identifies the run.

use std::collections::hash_map::DefaultHasher;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use redfence::lock::recorder::{Recorder, SessionStep};
use redfence_proto::redlock::{Config, Input, Output};
use redfence_proto::{Owner, Timestamp};

use super::Host;
use super::capture::{NotificationFault, ServedRequest};
use super::clock::TrueTime;
use super::counter_store::StoreAccess;
use super::livelock::LivelockDetector;
use super::pause::Pause;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct LogEntry {
    /// True time, microseconds.
    pub(crate) at: u64,
    pub(crate) host: Host,
    pub(crate) event: LogEvent,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum LogEvent {
    /// A fault of this host or of one of its links began or ended.
    Fault(String),
    /// The process was paused at a pause point.
    Paused(Pause),
    /// The process ended without warning.
    Crashed,
    Restarted,
    /// A node's data are gone.
    Wiped,
    /// A node has evicted a lock key, its node record, or both.
    Evicted {
        lock: Option<String>,
        record: bool,
    },
    /// A node's notification of a release was lost, or is late.
    NotificationFault(NotificationFault),
    /// A dump of the node's data was saved, at this time of its clock.
    DumpSaved(u64),
    /// A node has restarted from its latest dump.
    DumpLoaded,
    /// A new server starts with the current data of this one.
    CopyOf(Host),
    /// A running server has a new replication ID, which its next handshake notices.
    ReplicationIdChanged,
    /// A node has read a member of a batch, and declined to execute it.
    Declined(Box<ServedRequest>),
    /// A node has read a protocol request, or has replied to it.
    Served(Box<ServedRequest>),
    /// A node has read another command, at this time of its clock.
    ClockRead(u64),
    /// A worker's attempt began.
    Start {
        owner: Owner,
        lock_name: String,
        config: Box<Config>,
        hint: u64,
        now: Timestamp,
    },
    /// A worker's session received an input.
    Input {
        owner: Owner,
        now: Timestamp,
        input: Input,
    },
    /// A worker's session produced outputs.
    Outputs {
        owner: Owner,
        outputs: Vec<Output>,
    },
    /// A round by owner value that began at true time `started_at` has won. The lease is valid until `until`
    /// on the host's clock.
    ValidityReported {
        lock_name: &'static str,
        owner: Owner,
        started_at: u64,
        until: Timestamp,
    },
    /// A client has begun to release this owner without its session.
    Revoking(Owner),
    /// A portable release of this owner has reported success.
    Revoked(Owner),
    /// A portable release that began at true time `started_at`, within the validity that its handle knew, has reported a
    /// loss.
    LossReported {
        owner: Owner,
        started_at: u64,
    },
    /// The counter store has served a request.
    StoreAccess(StoreAccess),
    /// A free-form message from a worker.
    Note(String),
    /// A worker has completed its update with this index.
    UpdateDone(u64),
}

/// The event log of one run. Clones share it.
#[derive(Clone)]
pub(crate) struct Log {
    time: TrueTime,
    livelock_detector: LivelockDetector,
    state: Arc<Mutex<LogState>>,
}

struct LogState {
    entries: Vec<LogEntry>,
    // The hasher has fixed keys, so the hash is the same in every process.
    hash: DefaultHasher,
}

impl Log {
    pub(crate) fn new(time: &TrueTime) -> Self {
        let state = LogState { entries: Vec::new(), hash: DefaultHasher::new() };
        Self {
            time: time.clone(),
            livelock_detector: LivelockDetector::default(),
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Marks a request that a node has read as refused by its wait list.
    pub(crate) fn defer(&self, node: Host, id: (u64, u64)) {
        for entry in self.state().entries.iter_mut().rev().filter(|entry| entry.host == node) {
            if let LogEvent::Served(served) = &mut entry.event
                && served.id == id
            {
                served.deferred = true;
                return;
            }
        }
    }

    /// Marks a logged request as declined by its batch. Like a deferral, that is known only from the reply.
    pub(crate) fn decline(&self, node: Host, id: (u64, u64)) {
        for entry in self.state().entries.iter_mut().rev().filter(|entry| entry.host == node) {
            match &entry.event {
                LogEvent::Served(served) | LogEvent::Declined(served) if served.id == id => {
                    entry.event = LogEvent::Declined(served.clone());
                    return;
                }
                _ => {}
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, LogState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, host: Host, event: LogEvent) {
        let entry = LogEntry { at: self.time.now(), host, event };
        self.livelock_detector.record_event(host, entry.at);
        let mut state = self.state();
        entry.hash(&mut state.hash);
        state.entries.push(entry);
    }

    /// The true time.
    pub(crate) fn now(&self) -> u64 {
        self.time.now()
    }

    pub(super) fn livelock_detector(&self) -> LivelockDetector {
        self.livelock_detector.clone()
    }

    /// The host that kept running without letting time advance, if any.
    pub(super) fn livelocked_host(&self) -> Option<Host> {
        self.livelock_detector.livelocked_host()
    }

    pub(crate) fn note(&self, host: Host, text: impl Into<String>) {
        self.add(host, LogEvent::Note(text.into()));
    }

    /// A hash of all entries ever added.
    pub(crate) fn hash(&self) -> u64 {
        self.state().hash.finish()
    }

    /// Removes and returns all entries.
    pub(crate) fn take(&self) -> Vec<LogEntry> {
        std::mem::take(&mut self.state().entries)
    }

    /// The last entries, one on each line.
    pub(super) fn tail(&self, last: usize) -> String {
        let entries = &self.state().entries;
        entries[entries.len().saturating_sub(last)..].iter().map(|entry| format!("{entry}\n")).collect()
    }

    pub(crate) fn count(&self, filter: impl Fn(&LogEntry) -> bool) -> usize {
        self.state().entries.iter().filter(|entry| filter(entry)).count()
    }

    /// Filters and maps the entries.
    pub(crate) fn collect<T>(&self, filter: impl Fn(&LogEntry) -> Option<T>) -> Vec<T> {
        self.state().entries.iter().filter_map(filter).collect()
    }
}

/// Writes the inputs and outputs of a worker's sessions to the log.
#[derive(Clone)]
pub(crate) struct SessionRecorder {
    pub(crate) host: Host,
    pub(crate) log: Log,
}

impl fmt::Debug for SessionRecorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SessionRecorder({})", self.host)
    }
}

impl Recorder for SessionRecorder {
    fn record_session(&self, owner: Owner, step: SessionStep<'_>) {
        let event = match step {
            SessionStep::Start { lock_name, config, hint, now } => {
                let (lock_name, config) = (lock_name.to_owned(), Box::new(*config));
                LogEvent::Start { owner, lock_name, config, hint, now }
            }
            SessionStep::Input { now, input } => LogEvent::Input { owner, now, input },
            SessionStep::Outputs(outputs) => LogEvent::Outputs { owner, outputs: outputs.to_vec() },
        };
        self.log.add(self.host, event);
    }
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>10.3}ms {:<9}", self.at as f64 / 1e3, self.host.to_string())?;
        match &self.event {
            LogEvent::Fault(text) => write!(f, "! {text}"),
            LogEvent::Paused(pause) => write!(
                f,
                "! paused at {:?} for {}ms{}",
                pause.point,
                pause.micros / 1_000,
                if pause.stops_clock { ", clock too" } else { "" }
            ),
            LogEvent::Crashed => f.write_str("! crashed"),
            LogEvent::Restarted => f.write_str("! restarted"),
            LogEvent::Wiped => f.write_str("! lost its data"),
            LogEvent::Evicted { lock, record } => {
                write!(f, "! drops its lock {lock:?}, its record: {record}")
            }
            LogEvent::NotificationFault(fault) => write!(f, "! a notification of it: {fault:?}"),
            LogEvent::DumpSaved(_) => f.write_str("its data are copied"),
            LogEvent::DumpLoaded => f.write_str("! has older data"),
            LogEvent::CopyOf(original) => write!(f, "! starts as a copy of {original}"),
            LogEvent::ReplicationIdChanged => f.write_str("! has a new replication ID"),
            LogEvent::Served(served) => write!(f, "{served}"),
            LogEvent::Declined(served) => write!(f, "{served}, and declines it"),
            LogEvent::ClockRead(millis) => {
                write!(f, "reads a command of the client's own, its clock {millis}ms")
            }
            LogEvent::Start { owner, lock_name, hint, now, .. } => {
                write!(f, "{} begins on {lock_name}, hint {hint}, its clock {now}", owner.short())
            }
            LogEvent::Input { owner, now, input } => write!(f, "{} <- {input:?} at {now}", owner.short()),
            LogEvent::Outputs { owner, outputs } => write!(f, "{} -> {outputs:?}", owner.short()),
            LogEvent::ValidityReported { lock_name, owner, started_at, until } => {
                write!(
                    f,
                    "{} holds {lock_name} until {until}, by a round begun at {started_at}us",
                    owner.short()
                )
            }
            LogEvent::Revoking(owner) => write!(f, "{} is being revoked", owner.short()),
            LogEvent::Revoked(owner) => write!(f, "{} is revoked", owner.short()),
            LogEvent::LossReported { owner, started_at } => {
                write!(f, "{} was not held, by a release begun at {started_at}us", owner.short())
            }
            LogEvent::StoreAccess(access) => write!(f, "{access}"),
            LogEvent::Note(text) => write!(f, "{text}"),
            LogEvent::UpdateDone(index) => write!(f, "update {index} is done"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::livelock::MAX_EVENTS_PER_INSTANT;

    #[test]
    fn a_livelocked_host_is_stopped_and_reported() {
        let log = Log::new(&TrueTime::default());
        let busy =
            || (0..MAX_EVENTS_PER_INSTANT).for_each(|_| log.add(Host::Worker(3), LogEvent::UpdateDone(0)));
        busy();
        assert_eq!(log.livelocked_host(), None, "a busy moment");
        let stopped = std::panic::catch_unwind(std::panic::AssertUnwindSafe(busy));
        assert!(stopped.is_err() && log.livelocked_host() == Some(Host::Worker(3)));
    }
}
