//! Records a run in true time, and checks it for violations.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;

use redfence_testing::CampaignReplay;
use tokio::time::Instant;

use super::process::{Process, micros};
use super::sync::lock;
use crate::lease::recorder::{QueueStep, Recorder, Step};
use crate::proto::invariants::{Acquisition, History, Violation, Write, judge};
use crate::proto::queue::{Event, Input, Output};
use crate::proto::{FencingToken, Owner, Timestamp};

/// Records every acquisition, and replays its inputs to check that the state machine is deterministic.
#[derive(Debug)]
pub(super) struct Observer {
    begun: Instant,
    replay: CampaignReplay,
    log: Mutex<Vec<(Timestamp, Owner, Said)>>,
    writes: Mutex<Vec<Write>>,
}

#[derive(Clone, Debug)]
enum Said {
    Start { now: Timestamp },
    Input { now: Timestamp, input: Input },
    Outputs(Vec<Output>),
    Died,
}

/// The timeline of one acquisition so far.
struct Campaign {
    begun: Timestamp,
    won: Option<(Timestamp, FencingToken)>,
    /// By the clock of the acquiring process. The other times are true times.
    valid_until: Timestamp,
    over: Timestamp,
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

impl Observer {
    pub(super) fn new(begun: Instant) -> Self {
        Self { begun, replay: CampaignReplay::default(), log: Mutex::default(), writes: Mutex::default() }
    }

    fn add(&self, owner: Owner, said: Said) {
        let at = Timestamp::from_micros(micros(self.begun.elapsed()));
        lock(&self.log).push((at, owner, said));
    }

    /// Records a write that the guarded value has accepted.
    pub(super) fn wrote(&self, base: u64, current: u64) {
        lock(&self.writes).push(Write { base, current });
    }

    /// Records the crash of a process.
    pub(super) fn died(&self, process: &Process) {
        let owners: Vec<Owner> = lock(&self.log).iter().map(|(_, owner, _)| *owner).collect();
        for owner in owners.into_iter().filter(|owner| process.has_drawn(*owner)) {
            self.add(owner, Said::Died);
        }
    }

    /// All successful acquisitions, in the order of their grants. A hold lasts until the client releases,
    /// learns of the loss or crashes, or until its clock reaches the end of validity, even while it is
    /// paused.
    pub(super) fn history(&self, processes: &[Process]) -> History {
        let mut campaigns: BTreeMap<Owner, Campaign> = BTreeMap::new();
        for (at, owner, said) in lock(&self.log).iter() {
            if let Said::Start { now } = said {
                let over = Timestamp::from_micros(u64::MAX);
                campaigns.insert(*owner, Campaign { begun: *at, won: None, valid_until: *now, over });
            }
            let Some(campaign) = campaigns.get_mut(owner) else { continue };
            match said {
                Said::Input { input: Input::Release, .. } | Said::Died => {
                    campaign.over = campaign.over.min(*at);
                }
                Said::Outputs(outputs) => outputs.iter().for_each(|output| match output {
                    Output::Event(Event::Acquired { token, valid_until, .. }) => {
                        campaign.won = Some((*at, *token));
                        campaign.valid_until = *valid_until;
                    }
                    Output::Event(Event::Extended { valid_until, .. }) => {
                        campaign.valid_until = campaign.valid_until.max(*valid_until);
                    }
                    Output::Event(Event::Lost(_)) => campaign.over = campaign.over.min(*at),
                    _ => {}
                }),
                Said::Start { .. } | Said::Input { .. } => {}
            }
        }
        let won = campaigns.into_iter().filter_map(|(owner, campaign)| {
            let Campaign { begun, won, valid_until, over } = campaign;
            let (won, token) = won?;
            let clock_ends = processes.iter().find(|process| process.has_drawn(owner))?.when(valid_until);
            let until = over.min(clock_ends).max(won);
            Some(Acquisition { owner, begun, won, token: Some(token), until })
        });
        let mut acquisitions: Vec<_> = won.collect();
        acquisitions.sort_by_key(|acquisition| acquisition.won);
        History { acquisitions, writes: lock(&self.writes).clone() }
    }

    /// All violations in the run. Deleting a live holder's entry admits a second holder, so such a run is not
    /// checked for mutual exclusion or queue order.
    pub(super) fn findings(&self, processes: &[Process], places_removed: bool) -> Vec<String> {
        let history = self.history(processes);
        let excused = |violation: &Violation| places_removed && violation.property() == "mutual-exclusion";
        let broken = judge(&history).into_iter().filter(|violation| !excused(violation));
        let mut found: Vec<String> = broken.map(|violation| violation.to_string()).collect();
        // The lock is granted in queue order, so tokens increase from grant to grant.
        for pair in history.acquisitions.windows(2) {
            if pair[0].token >= pair[1].token && !places_removed {
                found.push(format!("{} was served before {}", pair[0].owner.short(), pair[1].owner.short()));
            }
        }
        found.extend(self.broken_words());
        found
    }

    /// Finds holders that were not notified of a loss at once, or were extended after their validity had
    /// ended.
    fn broken_words(&self) -> Vec<String> {
        let (mut holders, mut found) = (BTreeMap::<Owner, Holder>::new(), Vec::new());
        for (_, owner, said) in lock(&self.log).iter() {
            let holder = holders.entry(*owner).or_default();
            let is_told = |output: &Output| matches!(output, Output::Event(Event::Lost(_)));
            match said {
                Said::Outputs(outputs) if outputs.iter().any(is_told) => *holder = Holder::default(),
                Said::Died => *holder = Holder::default(),
                _ if holder.is_gone => {
                    found.push(format!("{} was not told that its place is gone", owner.short()));
                    *holder = Holder::default();
                }
                _ => {}
            }
            match said {
                Said::Input { input: Input::Release | Input::Keep, .. } => *holder = Holder::default(),
                Said::Input { now, input } => {
                    holder.now = *now;
                    holder.is_gone = holder.valid_until.is_some() && *input == Input::Gone;
                }
                Said::Outputs(outputs) => outputs.iter().for_each(|output| match output {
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
                Said::Start { .. } | Said::Died => {}
            }
        }
        found
    }

    /// The number of state machine inputs that were replayed.
    pub(super) fn replayed(&self) -> usize {
        self.replay.conclude().1
    }
}

impl Recorder for Observer {
    fn record(&self, _: Owner, step: Step<'_>) {
        panic!("no session of Redis nodes: {step:?}");
    }

    fn record_queue(&self, owner: Owner, step: QueueStep<'_>) {
        match step {
            QueueStep::Start { config, now, .. } => {
                self.replay.start(owner, config, now);
                self.add(owner, Said::Start { now });
            }
            QueueStep::Input { now, input } => {
                self.replay.input(owner, now, input);
                self.add(owner, Said::Input { now, input });
            }
            QueueStep::Outputs(outputs) => {
                self.replay.outputs(owner, outputs);
                self.add(owner, Said::Outputs(outputs.to_vec()));
            }
        }
    }
}

impl fmt::Display for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, owner, said) in lock(&self.log).iter() {
            writeln!(f, "{:>12.3}ms {} {said:?}", at.as_micros() as f64 / 1e3, owner.short())?;
        }
        Ok(())
    }
}
