//! Whether another run of a [`Rejoin`](super::Rejoin) follows the last, and after which pause.

use core::time::Duration;

use super::plan::JoinOutcome;
use super::settings::Settings;
use crate::NodeSet;
use crate::wait::retry::Backoff;

/// Pauses between runs that were interrupted.
const RETRY_BACKOFF: Backoff =
    Backoff { initial: Duration::from_millis(20), max: Duration::from_millis(250) };

/// The series gives up after this many consecutive interruptions.
const MAX_INTERRUPTIONS: u32 = 5;

/// The series ends after this many runs, even if nodes keep losing their votes.
const MAX_RUNS: u32 = 32;

/// What follows a run.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Sequel {
    /// Another run, at once.
    Run,
    /// Another run, after this pause.
    Pause(Duration),
    /// Another run, in which the host answers as a new server would for each node that the operator has
    /// declared lost (`redfence init --without`).
    StandIn(NodeSet),
    /// The failure of the last run, or what all runs achieved together.
    Done(JoinOutcome),
}

/// The runs that one call makes until no node needs another.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Series {
    achieved: Option<JoinOutcome>,
    runs: u32,
    interruptions: u32,
    /// The epoch of the previous run.
    previous: u64,
}

impl Series {
    /// Begins a run, and adapts its settings to the earlier ones.
    pub fn begin(&mut self, settings: &mut Settings) {
        self.runs += 1;
        // Wait longer for other clients' runs after each interruption, so that one run can finish.
        settings.plan.courtesy *= self.interruptions + 1;
        settings.previous = self.previous;
        self.previous = settings.plan.epoch;
    }

    /// What the earlier runs achieved, if this outcome only shows that nothing is left to do.
    pub fn confirmed_by(&self, outcome: JoinOutcome) -> Option<JoinOutcome> {
        if outcome == JoinOutcome::NotNeeded { self.achieved } else { None }
    }

    /// Decides what follows an outcome for which [`confirmed_by`](Self::confirmed_by) returns `None`. The
    /// `refusing` nodes answered their latest request with an error, and an operator has declared the `lost`
    /// ones lost. `jitter` draws a random number in 0..1.
    pub fn conclude(
        &mut self,
        outcome: JoinOutcome,
        refusing: NodeSet,
        lost: NodeSet,
        jitter: impl FnOnce() -> f64,
    ) -> Sequel {
        let is_refused = |at: NodeSet| !at.is_empty() && at.without(refusing).is_empty();
        match outcome {
            JoinOutcome::Joined { .. } | JoinOutcome::Started { .. } => {
                let achieved = self.achieved.map_or(outcome, |earlier| merge(earlier, outcome));
                self.achieved = Some(achieved);
                // Count a run that admitted no node as an interruption, so that the series ends even if a
                // voter keeps missing the new epoch.
                let admitted_none =
                    matches!(outcome, JoinOutcome::Joined { admitted, .. } if admitted.is_empty());
                self.interruptions = if admitted_none { self.interruptions + 1 } else { 0 };
                if self.interruptions > MAX_INTERRUPTIONS || self.runs >= MAX_RUNS {
                    Sequel::Done(achieved)
                } else {
                    Sequel::Run
                }
            }
            // Retry, unless the nodes replied with errors: each futile run would change the epoch again.
            JoinOutcome::Stopped { at } if self.interruptions < MAX_INTERRUPTIONS && !is_refused(at) => {
                self.interruptions += 1;
                Sequel::Pause(RETRY_BACKOFF.delay(self.interruptions - 1, jitter()))
            }
            JoinOutcome::Unanswered { silent } if silent.without(lost).is_empty() => Sequel::StandIn(silent),
            _ => Sequel::Done(outcome),
        }
    }
}

fn merge(earlier: JoinOutcome, later: JoinOutcome) -> JoinOutcome {
    match (earlier, later) {
        (JoinOutcome::Started { .. }, JoinOutcome::Joined { .. }) => earlier,
        (JoinOutcome::Joined { admitted: before, .. }, JoinOutcome::Joined { admitted, epoch, floor }) => {
            JoinOutcome::Joined { admitted: admitted.union(before), epoch, floor }
        }
        _ => later,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    const NONE: NodeSet = NodeSet::EMPTY;
    const A: NodeSet = NodeSet::only(NodeId::new(0));
    const B: NodeSet = NodeSet::only(NodeId::new(1));

    #[test]
    fn the_admissions_of_all_runs_are_reported_together() {
        let (mut series, joined) =
            (Series::default(), |admitted| JoinOutcome::Joined { admitted, epoch: 1, floor: 2 });
        assert_eq!(series.confirmed_by(JoinOutcome::NotNeeded), None);
        for admitted in [A, B] {
            assert_eq!(series.conclude(joined(admitted), NONE, NONE, || 1.0), Sequel::Run);
        }
        assert_eq!(series.confirmed_by(JoinOutcome::NotNeeded), Some(joined(A.union(B))));
    }

    #[test]
    fn an_interrupted_run_is_repeated_a_few_times_unless_a_node_refused_it() {
        let (mut series, stopped) = (Series::default(), JoinOutcome::Stopped { at: A });
        assert_eq!(series.conclude(stopped, A, NONE, || 1.0), Sequel::Done(stopped));
        for millis in [20, 40, 80, 160, 250] {
            assert_eq!(
                series.conclude(stopped, B, NONE, || 1.0),
                Sequel::Pause(Duration::from_millis(millis))
            );
        }
        assert_eq!(series.conclude(stopped, B, NONE, || 1.0), Sequel::Done(stopped));
    }

    #[test]
    fn only_nodes_that_were_declared_lost_get_a_stand_in() {
        let (mut series, unanswered) = (Series::default(), JoinOutcome::Unanswered { silent: A });
        assert_eq!(series.conclude(unanswered, NONE, A, || 1.0), Sequel::StandIn(A));
        assert_eq!(series.conclude(unanswered, NONE, B, || 1.0), Sequel::Done(unanswered));
    }
}
