//! Everything that happened, in the order in which it was simulated, and one number that stands for
//! all of it.

use std::collections::hash_map::DefaultHasher;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use redfence::lock::recorder::{Recorder, Step};
use redfence_proto::session::Config;
use redfence_proto::{Input, Output, Owner, Timestamp};

use super::Host;
use super::capture::{Muffled, Served};
use super::clock::TrueTime;
use super::memory::Access;
use super::pause::Pause;

/// One thing that happened.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Entry {
    /// True time, microseconds.
    pub(crate) at: u64,
    /// Where.
    pub(crate) host: Host,
    pub(crate) what: What,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum What {
    /// The world did something to this host, or to a link of it.
    Fault(String),
    /// A marked point stopped the process.
    Paused(Pause),
    /// The process ended without warning.
    Crashed,
    Restarted,
    /// A node's data are gone.
    Wiped,
    /// A node has dropped the key that locks a resource, or its record, or both.
    Evicted {
        lock: Option<String>,
        record: bool,
    },
    /// A node's notification of a release was lost, or is late.
    Muffled(Muffled),
    /// Somebody has copied a node's data, at this time of its clock.
    Saved(u64),
    /// A node has the data that were copied last.
    TurnedBack,
    /// A new server starts with the current data of this one.
    CopyOf(Host),
    /// A node has read a member of a batch, and done nothing for it.
    Declined(Box<Served>),
    /// A node has read a request of ours, and will answer this.
    Served(Box<Served>),
    /// A node has read another command, at this time of its clock.
    Touched(u64),
    /// A worker's attempt began.
    Start {
        owner: Owner,
        resource: String,
        config: Box<Config>,
        hint: u64,
        now: Timestamp,
    },
    /// A worker's state machine was told something.
    Input {
        owner: Owner,
        now: Timestamp,
        input: Input,
    },
    /// And answered.
    Outputs {
        owner: Owner,
        outputs: Vec<Output>,
    },
    /// A stateless round that began at true time `begun` has promised validity until this time on its host's clock.
    Promised {
        resource: &'static str,
        owner: Owner,
        begun: u64,
        until: Timestamp,
    },
    /// A client has begun to release this owner without its session.
    Revoking(Owner),
    /// A portable release of this owner has reported success.
    Revoked(Owner),
    /// The memory has answered an access.
    Access(Access),
    /// A worker has something to say.
    Note(String),
    /// One more update of a worker is known to be done.
    Done(u64),
}

/// The log of one world. Clones are the same log.
#[derive(Clone)]
pub(crate) struct Log {
    time: TrueTime,
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    entries: Vec<Entry>,
    // Fixed keys: the same in every process.
    hash: DefaultHasher,
    /// The moment of the last entry, and how many there are of it.
    moment: (u64, u32),
    /// The host that never came to rest.
    restless: Option<Host>,
}

/// No host has so much to do at one moment, unless it never comes to rest.
const MAX_AT_ONCE: u32 = 50_000;

impl Log {
    pub(crate) fn new(time: &TrueTime) -> Self {
        let inner = Inner { entries: Vec::new(), hash: DefaultHasher::new(), moment: (0, 0), restless: None };
        Self { time: time.clone(), inner: Arc::new(Mutex::new(inner)) }
    }

    /// Marks a request that a node has read as refused by its wait list.
    pub(crate) fn defer(&self, node: Host, number: (u64, u64)) {
        for entry in self.inner().entries.iter_mut().rev().filter(|entry| entry.host == node) {
            if let What::Served(served) = &mut entry.what
                && served.number == number
            {
                served.deferred = true;
                return;
            }
        }
    }

    /// Replaces the reading of a request that its batch has declined. Like a deferral, that shows only in the
    /// answer.
    pub(crate) fn decline(&self, node: Host, number: (u64, u64)) {
        for entry in self.inner().entries.iter_mut().rev().filter(|entry| entry.host == node) {
            match &entry.what {
                What::Served(served) | What::Declined(served) if served.number == number => {
                    entry.what = What::Declined(served.clone());
                    return;
                }
                _ => {}
            }
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, host: Host, what: What) {
        let entry = Entry { at: self.time.now(), host, what };
        let mut inner = self.inner();
        entry.hash(&mut inner.hash);
        inner.moment =
            if inner.moment.0 == entry.at { (entry.at, inner.moment.1 + 1) } else { (entry.at, 0) };
        inner.entries.push(entry);
        if inner.moment.1 > MAX_AT_ONCE {
            inner.restless = Some(host);
            drop(inner);
            // Time would never go on: this ends the task that is to blame.
            panic!("{host} does not come to rest");
        }
    }

    /// The true time.
    pub(crate) fn now(&self) -> u64 {
        self.time.now()
    }

    /// A host that had something to do for ever at one moment.
    pub(crate) fn restless(&self) -> Option<Host> {
        self.inner().restless
    }

    pub(crate) fn note(&self, host: Host, text: impl Into<String>) {
        self.add(host, What::Note(text.into()));
    }

    /// One number for all that has happened.
    pub(crate) fn hash(&self) -> u64 {
        self.inner().hash.finish()
    }

    /// All that has happened; the log is empty afterwards.
    pub(crate) fn take(&self) -> Vec<Entry> {
        std::mem::take(&mut self.inner().entries)
    }

    /// The last entries, one on each line.
    pub(super) fn tail(&self, last: usize) -> String {
        let entries = &self.inner().entries;
        entries[entries.len().saturating_sub(last)..].iter().map(|entry| format!("{entry}\n")).collect()
    }

    /// How many entries there are.
    pub(crate) fn len(&self) -> usize {
        self.inner().entries.len()
    }

    /// How many entries satisfy `wanted`.
    pub(crate) fn count(&self, wanted: impl Fn(&Entry) -> bool) -> usize {
        self.inner().entries.iter().filter(|entry| wanted(entry)).count()
    }

    /// What `wanted` picks out.
    pub(crate) fn collect<T>(&self, wanted: impl Fn(&Entry) -> Option<T>) -> Vec<T> {
        self.inner().entries.iter().filter_map(wanted).collect()
    }
}

/// Hears a worker's attempts.
#[derive(Clone)]
pub(crate) struct Ear {
    pub(crate) host: Host,
    pub(crate) log: Log,
}

impl fmt::Debug for Ear {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ear({})", self.host)
    }
}

impl Recorder for Ear {
    fn record(&self, owner: Owner, step: Step<'_>) {
        let what = match step {
            Step::Start { resource, config, hint, now } => {
                let (resource, config) = (resource.to_owned(), Box::new(*config));
                What::Start { owner, resource, config, hint, now }
            }
            Step::Input { now, input } => What::Input { owner, now, input },
            Step::Outputs(outputs) => What::Outputs { owner, outputs: outputs.to_vec() },
        };
        self.log.add(self.host, what);
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>10.3}ms {:<9}", self.at as f64 / 1e3, self.host.to_string())?;
        match &self.what {
            What::Fault(text) => write!(f, "! {text}"),
            What::Paused(pause) => write!(
                f,
                "! paused at {:?} for {}ms{}",
                pause.point,
                pause.micros / 1_000,
                if pause.with_clock { ", clock too" } else { "" }
            ),
            What::Crashed => f.write_str("! crashed"),
            What::Restarted => f.write_str("! restarted"),
            What::Wiped => f.write_str("! lost its data"),
            What::Evicted { lock, record } => write!(f, "! drops its lock {lock:?}, its record: {record}"),
            What::Muffled(how) => write!(f, "! a notification of it: {how:?}"),
            What::Saved(_) => f.write_str("its data are copied"),
            What::TurnedBack => f.write_str("! has older data"),
            What::CopyOf(original) => write!(f, "! starts as a copy of {original}"),
            What::Served(served) => write!(f, "{served}"),
            What::Declined(served) => write!(f, "{served}, and declines it"),
            What::Touched(millis) => write!(f, "reads a command of the client's own, its clock {millis}ms"),
            What::Start { owner, resource, hint, now, .. } => {
                write!(f, "{} begins on {resource}, hint {hint}, its clock {now}", owner.short())
            }
            What::Input { owner, now, input } => write!(f, "{} <- {input:?} at {now}", owner.short()),
            What::Outputs { owner, outputs } => write!(f, "{} -> {outputs:?}", owner.short()),
            What::Promised { resource, owner, begun, until } => {
                write!(f, "{} holds {resource} until {until}, by a round begun at {begun}us", owner.short())
            }
            What::Revoking(owner) => write!(f, "{} is being revoked", owner.short()),
            What::Revoked(owner) => write!(f, "{} is revoked", owner.short()),
            What::Access(access) => write!(f, "{access}"),
            What::Note(text) => write!(f, "{text}"),
            What::Done(number) => write!(f, "update {number} is done"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_never_comes_to_rest_is_stopped_and_named() {
        let log = Log::new(&TrueTime::default());
        let busy = || (0..MAX_AT_ONCE).for_each(|_| log.add(Host::Worker(3), What::Done(0)));
        busy();
        assert_eq!(log.restless(), None, "a busy moment");
        let stopped = std::panic::catch_unwind(std::panic::AssertUnwindSafe(busy));
        assert!(stopped.is_err() && log.restless() == Some(Host::Worker(3)));
    }
}
