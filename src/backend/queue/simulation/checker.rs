//! Records a run in true time, and checks it for violations.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;

use redfence_testing::QueuedAcquisitionReplay;
use tokio::time::Instant;

use super::process::{Process, micros};
use super::sync::lock;
use crate::lease::recorder::{QueueStep, Recorder, SessionStep};
use crate::proto::queue::{Event, Input, Output};
use crate::proto::redlock::invariants::{Acquisition, History, Violation, Write, judge};
use crate::proto::{FencingToken, Owner, Timestamp};

/// Records every acquisition, and replays its inputs to check that the state machine is deterministic.
#[derive(Debug)]
pub(super) struct Checker {
    begun: Instant,
    replay: QueuedAcquisitionReplay,
    log: Mutex<Vec<(Timestamp, Owner, Recorded)>>,
    writes: Mutex<Vec<Write>>,
}

#[derive(Clone, Debug)]
enum Recorded {
    Start { now: Timestamp },
    Input { now: Timestamp, input: Input },
    Outputs(Vec<Output>),
    Died,
}

/// The timeline of one acquisition so far.
struct Timeline {
    begun: Timestamp,
    won: Option<(Timestamp, FencingToken)>,
    /// By the clock of the acquiring process. The other times are true times.
    valid_until: Timestamp,
    ended: Timestamp,
}

/// What a holder knows, by its own clock.
#[derive(Default)]
struct Holder {
    now: Timestamp,
    /// `None` unless it holds the lock.
    valid_until: Option<Timestamp>,
    /// The service has reported that its queue entry is gone.
    is_gone: bool,
}

impl Checker {
    pub(super) fn new(begun: Instant) -> Self {
        Self {
            begun,
            replay: QueuedAcquisitionReplay::default(),
            log: Mutex::default(),
            writes: Mutex::default(),
        }
    }

    fn add(&self, owner: Owner, recorded: Recorded) {
        let at = Timestamp::from_micros(micros(self.begun.elapsed()));
        lock(&self.log).push((at, owner, recorded));
    }

    /// Records a write that the guarded value has accepted.
    pub(super) fn wrote(&self, base: u64, current: u64) {
        lock(&self.writes).push(Write { base, current });
    }

    /// Records the crash of a process.
    pub(super) fn died(&self, process: &Process) {
        let owners: Vec<Owner> = lock(&self.log).iter().map(|(_, owner, _)| *owner).collect();
        for owner in owners.into_iter().filter(|owner| process.owns(*owner)) {
            self.add(owner, Recorded::Died);
        }
    }

    /// All successful acquisitions, in the order of their grants. A hold lasts until the client releases,
    /// learns of the loss or crashes, or until its clock reaches the end of validity, even while it is
    /// paused.
    pub(super) fn history(&self, processes: &[Process]) -> History {
        let mut timelines: BTreeMap<Owner, Timeline> = BTreeMap::new();
        for (at, owner, recorded) in lock(&self.log).iter() {
            if let Recorded::Start { now } = recorded {
                let ended = Timestamp::from_micros(u64::MAX);
                timelines.insert(*owner, Timeline { begun: *at, won: None, valid_until: *now, ended });
            }
            let Some(timeline) = timelines.get_mut(owner) else { continue };
            match recorded {
                Recorded::Input { input: Input::Release, .. } | Recorded::Died => {
                    timeline.ended = timeline.ended.min(*at);
                }
                Recorded::Outputs(outputs) => outputs.iter().for_each(|output| match output {
                    Output::Event(Event::Acquired { token, valid_until, .. }) => {
                        timeline.won = Some((*at, *token));
                        timeline.valid_until = *valid_until;
                    }
                    Output::Event(Event::Extended { valid_until, .. }) => {
                        timeline.valid_until = timeline.valid_until.max(*valid_until);
                    }
                    Output::Event(Event::Lost(_)) => timeline.ended = timeline.ended.min(*at),
                    _ => {}
                }),
                Recorded::Start { .. } | Recorded::Input { .. } => {}
            }
        }
        let won = timelines.into_iter().filter_map(|(owner, timeline)| {
            let Timeline { begun, won, valid_until, ended } = timeline;
            let (won, token) = won?;
            let clock_ends = processes.iter().find(|process| process.owns(owner))?.true_time_at(valid_until);
            let until = ended.min(clock_ends).max(won);
            Some(Acquisition { owner, begun, won, token: Some(token), until })
        });
        let mut acquisitions: Vec<_> = won.collect();
        acquisitions.sort_by_key(|acquisition| acquisition.won);
        History { acquisitions, writes: lock(&self.writes).clone() }
    }

    /// All violations in the run. Deleting a live holder's entry admits a second holder, so such a run is not
    /// checked for mutual exclusion or queue order.
    pub(super) fn violations(&self, processes: &[Process], entries_removed: bool) -> Vec<String> {
        let history = self.history(processes);
        let excused = |violation: &Violation| entries_removed && violation.property() == "mutual-exclusion";
        let broken = judge(&history).into_iter().filter(|violation| !excused(violation));
        let mut found: Vec<String> = broken.map(|violation| violation.to_string()).collect();
        // The lock is granted in queue order, so tokens increase from grant to grant.
        for pair in history.acquisitions.windows(2) {
            if pair[0].token >= pair[1].token && !entries_removed {
                found.push(format!("{} was served before {}", pair[0].owner.short(), pair[1].owner.short()));
            }
        }
        found.extend(self.notification_violations());
        found
    }

    /// Finds holders that were not notified of a loss at once, or were extended after their validity had
    /// ended.
    fn notification_violations(&self) -> Vec<String> {
        let mut holders = BTreeMap::<Owner, Holder>::new();
        let mut found = Vec::new();
        for (_, owner, recorded) in lock(&self.log).iter() {
            let holder = holders.entry(*owner).or_default();
            let is_loss = |output: &Output| matches!(output, Output::Event(Event::Lost(_)));
            match recorded {
                Recorded::Outputs(outputs) if outputs.iter().any(is_loss) => *holder = Holder::default(),
                Recorded::Died => *holder = Holder::default(),
                _ if holder.is_gone => {
                    found.push(format!("{} was not told that its place is gone", owner.short()));
                    *holder = Holder::default();
                }
                _ => {}
            }
            match recorded {
                Recorded::Input { input: Input::Release | Input::Keep, .. } => *holder = Holder::default(),
                Recorded::Input { now, input } => {
                    holder.now = *now;
                    holder.is_gone = holder.valid_until.is_some() && *input == Input::Gone;
                }
                Recorded::Outputs(outputs) => outputs.iter().for_each(|output| match output {
                    Output::Event(Event::Acquired { valid_until, .. }) => {
                        holder.valid_until = Some(*valid_until);
                    }
                    Output::Event(Event::Extended { valid_until, .. }) => {
                        if holder.valid_until.is_none_or(|end| holder.now >= end) {
                            found.push(format!("{} was extended after the end of validity", owner.short()));
                        }
                        holder.valid_until = Some(*valid_until);
                    }
                    _ => {}
                }),
                Recorded::Start { .. } | Recorded::Died => {}
            }
        }
        found
    }

    /// The number of state machine inputs that were replayed.
    pub(super) fn replayed(&self) -> usize {
        self.replay.conclude().1
    }
}

impl Recorder for Checker {
    fn record_session(&self, _: Owner, step: SessionStep<'_>) {
        panic!("no session of Redis nodes: {step:?}");
    }

    fn record_queue(&self, owner: Owner, step: QueueStep<'_>) {
        match step {
            QueueStep::Start { config, now, .. } => {
                self.replay.start(owner, config, now);
                self.add(owner, Recorded::Start { now });
            }
            QueueStep::Input { now, input } => {
                self.replay.input(owner, now, input);
                self.add(owner, Recorded::Input { now, input });
            }
            QueueStep::Outputs(outputs) => {
                self.replay.outputs(owner, outputs);
                self.add(owner, Recorded::Outputs(outputs.to_vec()));
            }
        }
    }
}

impl fmt::Display for Checker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, owner, recorded) in lock(&self.log).iter() {
            writeln!(f, "{:>12.3}ms {} {recorded:?}", at.as_micros() as f64 / 1e3, owner.short())?;
        }
        Ok(())
    }
}
