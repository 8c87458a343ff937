//! An update of several keys: its reads, its priorities and its fallback. [`Steps`] has the rest.
//!
//! The version that the machine sees is the [joint version](joint_version) of the keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::BoxFuture;
use redfence_proto::memory::fallback::MAX_PRIORITY_WAIT;
use redfence_proto::memory::update::{Event, Outcome, Retry, Step, joint_version};
use tracing::Instrument;

use super::fallback::{Acquisition, KeyLocks};
use super::priorities::{OwnPriorities, Wait};
use crate::memory::store::entry::map_value;
use crate::memory::store::error::{invalid, unsupported};
use crate::memory::updates::steps::{self, Steps};
use crate::memory::updates::{Revision, SharedMemory, Strategy, UpdateError};
use crate::memory::{Action, Fence, Idempotency, KeyedWrite, Priority, Put, Read, StoreError};

pub(super) struct KeysDriver<'a> {
    memory: &'a SharedMemory,
    /// Sorted, and not empty.
    keys: Vec<&'a str>,
    fence: Option<&'a Fence>,
    steps: Steps<'a>,
    /// The input of the update's function. `revisions` is its output.
    view: View,
    revisions: BTreeMap<String, Revision>,
    /// The priorities that a write waits for. Empty under a lease, and once that wait is over.
    priorities: Vec<Priority>,
    own_priorities: OwnPriorities<'a>,
    locks: KeyLocks<'a>,
}

/// What one read of each key has returned.
#[derive(Default)]
struct View {
    values: BTreeMap<String, Vec<u8>>,
    versions: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reads {
    /// Under the attempt's fence, if it has one.
    OfAttempt,
    Unfenced,
}

impl<'a> KeysDriver<'a> {
    pub(super) fn new(
        memory: &'a SharedMemory,
        keys: &'a BTreeSet<String>,
        fence: Option<&'a Fence>,
        idempotency: Option<Idempotency>,
    ) -> Result<Self, StoreError> {
        let store = &*memory.store;
        let Some(first) = keys.first() else {
            return Err(invalid("an update needs at least one key"));
        };
        if !store.capabilities().transactions {
            return Err(unsupported(
                store.name(),
                "an update of several keys needs a store with transactions",
            ));
        }
        Ok(Self {
            memory,
            keys: keys.iter().map(String::as_str).collect(),
            fence,
            steps: Steps::new(memory, first, Strategy::Optimistic, steps::machine(memory, None), idempotency),
            view: View::default(),
            revisions: BTreeMap::new(),
            priorities: match fence {
                Some(_) => Vec::new(),
                None => keys.iter().filter_map(|key| Priority::of(store, key)).collect(),
            },
            own_priorities: OwnPriorities::new(memory, keys.iter().map(String::as_str).collect()),
            locks: KeyLocks::new(memory, keys.iter().map(String::as_str).collect(), fence),
        })
    }

    /// Returns the number of conflicts.
    pub(super) async fn run<R, E, F>(
        mut self,
        mut work: impl FnMut(BTreeMap<String, Vec<u8>>) -> F,
    ) -> Result<u32, UpdateError<E>>
    where
        R: Into<Revision>,
        F: Future<Output = Result<BTreeMap<String, R>, E>>,
    {
        let span = self.steps.span();
        let steps = async {
            let mut failure = None;
            loop {
                let conflicts_before = self.steps.machine.conflicts();
                if let Some(outcome) = self.advance().await {
                    self.steps.conclude(outcome).map_err(UpdateError::with_work_error_type)?;
                    // After a conflict, the success is that of another call with the same idempotency key.
                    let has_conflicted = self.steps.machine.conflicts() != conflicts_before;
                    return match failure {
                        Some(error) if !has_conflicted => Err(error),
                        _ => Ok(()),
                    };
                }
                let values = std::mem::take(&mut self.view.values);
                let limit = self.own_priorities.next_limit();
                let working = self.own_priorities.during(async { work(values).await });
                let computed = self.locks.during(limit, working).await;
                self.revisions.clear();
                self.steps.begin_write();
                failure = match computed {
                    Ok(new) => self.accept(new).err().map(UpdateError::Store),
                    Err(error) => Some(UpdateError::Work(error)),
                };
                // A failure too may come from a mixed view, which the write step detects.
                self.steps.machine.handle(Event::Computed);
            }
        };
        let updated = steps.instrument(span.clone()).await;
        self.steps.end_span(&span, &updated);
        updated.map(|()| self.steps.machine.conflicts())
    }

    /// Takes the function's result as the revisions to write, unless it names another key.
    fn accept(&mut self, new: BTreeMap<String, impl Into<Revision>>) -> Result<(), StoreError> {
        if let Some(key) = new.keys().find(|key| self.keys.binary_search(&key.as_str()).is_err()) {
            return Err(invalid(format!("the function returned {key:?}, which is not a key of this update")));
        }
        self.revisions = new.into_iter().map(|(key, revision)| (key, revision.into())).collect();
        Ok(())
    }

    /// Performs steps until the update ends, or needs the work to run. Boxed, so that callers do not compile it
    /// again.
    fn advance(&mut self) -> BoxFuture<'_, Option<Outcome>> {
        Box::pin(async move {
            loop {
                let sent_at = self.memory.clock.now();
                let step = self.steps.machine.step();
                let result = match step {
                    Step::Done(outcome) => {
                        self.own_priorities.give_up().await;
                        return Some(outcome);
                    }
                    Step::Compute => return None,
                    _ => self.perform(step).await,
                };
                if let Err(error) = &result
                    && refuses_lease(step, error)
                {
                    self.locks.note_refusal(error);
                }
                let event = self.steps.event(result, sent_at);
                self.steps.handle(event);
                // The locks of a fallback are acquired within the pause after a conflict.
                if matches!(step, Step::Pause { reason: Retry::Conflict, .. }) && self.locks.are_held() {
                    self.steps.machine.note_fallback();
                }
            }
        })
    }

    async fn perform(&mut self, step: Step) -> Result<Event, UpdateError> {
        match step {
            Step::Read => self.read().await,
            Step::Write { .. } if self.revisions.values().all(Revision::keeps_value) => self.validate().await,
            Step::Write { .. } => self.commit().await,
            Step::Verify => self.current_version().await,
            // The lease is the caller's, so the update cannot go on under another.
            Step::Pause { reason: Retry::Lease, .. } => Ok(Event::Failed),
            Step::Pause { reason, count } => {
                self.steps.pause(reason, count).await;
                match reason {
                    Retry::Conflict => self.wait_for_keys().await,
                    // Classic locks give the write no lease, so it waits for reservations.
                    Retry::Reserved => self.locks.release().await,
                    Retry::Lease | Retry::Store => {}
                }
                Ok(Event::Ready)
            }
            Step::Release => {
                self.locks.release().await;
                Ok(Event::Ready)
            }
            Step::Acquire | Step::Compute | Step::Done(_) => unreachable!("{step:?}"),
        }
    }

    /// Follows a conflict. Ends with the priorities, with the locks, or at the `lock_timeout`.
    async fn wait_for_keys(&mut self) {
        let SharedMemory { clock, limits, locks, .. } = self.memory;
        let mut wait = Wait::new(clock.now());
        let asked_at = wait.asked_at;
        let left = || limits.lock_timeout.saturating_sub(clock.now().since(asked_at));
        self.locks.note_refused_run();
        loop {
            let refusal = if self.fence.is_some() {
                // The update with priority may be waiting for the caller's lock.
                self.own_priorities.take(&mut wait, Duration::ZERO).await;
                None
            } else {
                let patience = if locks.is_some() { left().min(MAX_PRIORITY_WAIT) } else { left() };
                self.own_priorities.take(&mut wait, patience).await
            };
            match self.locks.acquire_if_starved(refusal, left()).await {
                Acquisition::NotNeeded => return,
                Acquisition::Obtained => return self.own_priorities.give_up().await,
                Acquisition::Postponed => {}
            }
        }
    }

    async fn read(&mut self) -> Result<Event, UpdateError> {
        let view = self.read_each(Reads::OfAttempt).await;
        // An earlier write may have been applied before the lease or the claim ended.
        let looks_for_earlier = matches!(
            view,
            Ok(_) | Err(UpdateError::Fenced { .. } | UpdateError::Store(StoreError::StaleClaim { .. }))
        );
        if looks_for_earlier && let Some(earlier) = self.steps.earlier_write().await? {
            return self.on_write_reply(0, earlier).await;
        }
        self.view = view?;
        Ok(Event::Version(joint_version(&self.view.versions)))
    }

    async fn read_key(&mut self, index: usize, reads: Reads) -> Result<Read<Vec<u8>>, StoreError> {
        let store = &self.memory.store;
        if reads == Reads::Unfenced {
            return store.read(self.keys[index], None).await;
        }
        match self.locks.read(index).await {
            Some(reserved) => Ok(map_value(reserved?, |entry, _| entry.value)),
            None => store.read(self.keys[index], self.fence).await,
        }
    }

    async fn read_each(&mut self, reads: Reads) -> Result<View, UpdateError> {
        let mut view = View::default();
        for index in 0..self.keys.len() {
            let key = self.keys[index];
            let version = match self.read_key(index, reads).await {
                Ok(Read::Value { value, version }) => {
                    view.values.insert(key.to_owned(), value);
                    version
                }
                Ok(Read::Missing { version }) => version,
                Ok(Read::Fenced { seen }) => return Err(UpdateError::Fenced { key: key.to_owned(), seen }),
                // An unanswered read leaves no write in doubt.
                Err(StoreError::Unknown { store, source }) => {
                    return Err(StoreError::Unavailable { store, source }.into());
                }
                Err(error) => return Err(error.into()),
            };
            view.versions.push(version);
        }
        Ok(view)
    }

    async fn current_version(&mut self) -> Result<Event, UpdateError> {
        let view = self.read_each(Reads::Unfenced).await?;
        Ok(Event::Version(joint_version(&view.versions)))
    }

    /// Replaces the commit if there is nothing to write. Unchanged keys all had their values at the last read.
    async fn validate(&mut self) -> Result<Event, UpdateError> {
        let versions = self.read_each(Reads::Unfenced).await?.versions;
        let version = joint_version(&versions);
        Ok(if versions == self.view.versions { Event::Applied(version) } else { Event::Version(version) })
    }

    async fn commit(&mut self) -> Result<Event, UpdateError> {
        let fence = self.locks.fence();
        let mut puts = Vec::new();
        for (&key, &version) in self.keys.iter().zip(&self.view.versions) {
            let put = match self.revisions.get(key) {
                Some(revision) => revision.put(key).expecting(version),
                // The result can depend on a key that is not written, so its version is checked too.
                None => Put::check(key).expecting(version),
            };
            puts.push(match &fence {
                Some(fence) => put.under(fence),
                None => put.yielding(),
            });
        }
        if !self.own_priorities.are_held() && !self.locks.are_held() {
            puts.extend(self.priorities.iter().map(Priority::check));
        }
        let (index, written) = self.steps.commit(&puts, 0).await?;
        if let KeyedWrite::Applied { .. } = written {
            for (index, put) in puts.iter().enumerate() {
                if put.action != Action::Check {
                    self.locks.note_written(index);
                }
            }
        }
        // The checks of the priorities follow the puts of the keys.
        if index < self.keys.len() {
            return self.on_write_reply(index, written).await;
        }
        // A priority only delays a write. It is the update's own if the reply to its taking was lost.
        let is_own = match written {
            KeyedWrite::Conflict { value: Some(name), .. } => self.own_priorities.is_named(&name),
            _ => false,
        };
        if is_own || self.steps.has_yielded_too_long() {
            self.priorities.clear();
            self.steps.stop_yielding();
        }
        Ok(Event::Reserved)
    }

    async fn on_write_reply(&mut self, index: usize, written: KeyedWrite) -> Result<Event, UpdateError> {
        match written {
            // The machine needs the joint version only to resolve a write in doubt.
            KeyedWrite::Conflict { .. } if self.steps.was_write_unanswered() => self.current_version().await,
            KeyedWrite::Fenced { seen } => {
                Err(UpdateError::Fenced { key: self.keys[index].to_owned(), seen })
            }
            _ => self.steps.on_write_reply(&written),
        }
    }
}

/// Whether the error may concern the lease of a fallback. A store refuses the read under one of another back end.
fn refuses_lease(step: Step, error: &UpdateError) -> bool {
    match error {
        UpdateError::Fenced { .. } => true,
        UpdateError::Store(StoreError::StaleClaim { .. } | StoreError::Unknown { .. }) => false,
        UpdateError::Store(error) if error.is_retryable() => false,
        _ => step == Step::Read,
    }
}
