//! Computes when the command gets SIGTERM and SIGKILL. Reads no clock.

use std::time::Duration;

use redfence_proto::Timestamp;

use super::args::{OnLost, RunArgs};
use crate::exit::Exit;
use crate::failure::Failure;

/// How long to wait for processes to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

const NEVER: Timestamp = Timestamp::from_micros(u64::MAX);

/// What to do next with the command.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Step {
    /// Send SIGTERM.
    Terminate,
    /// Send SIGKILL.
    Kill,
    /// Stop waiting for processes that SIGKILL does not end.
    GiveUp,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Running,
    /// SIGTERM was sent.
    Terminating {
        kill_at: Timestamp,
    },
    /// SIGKILL was sent.
    Killed {
        at: Timestamp,
    },
}

/// The deadlines of a command, from the lease's validity and `--max-hold`.
#[derive(Clone, Debug)]
pub(super) struct Schedule {
    on_lost: OnLost,
    grace: Duration,
    /// Processes take a moment to be gone after SIGKILL, and timers may be late.
    margin: Duration,
    max_hold: Option<Duration>,
    /// When to send SIGTERM even if the lease is valid: at `--max-hold`, or a grace period after the
    /// command's exit.
    end: Timestamp,
    stage: Stage,
}

impl Schedule {
    pub(super) fn new(args: &RunArgs) -> Result<Self, Failure> {
        let grace = args.grace.unwrap_or_else(|| (args.ttl / 6).min(Duration::from_secs(5)));
        if grace > args.ttl / 3 {
            let what = format!("--grace {grace:?} is more than a third of --ttl {:?}", args.ttl);
            let next = format!("use --ttl {:?} or more, or a shorter --grace", grace * 3);
            return Err(Failure::new(Exit::Usage, what).next(next));
        }
        let margin = (args.ttl / 20).min(Duration::from_secs(1));
        let on_lost = args.on_lost;
        let max_hold = args.max_hold;
        Ok(Self { on_lost, grace, margin, max_hold, end: NEVER, stage: Stage::Running })
    }

    /// Shortens the grace period and the margin to fit the validity, so that the command is not stopped
    /// between two extensions. ZooKeeper may grant less than the requested TTL.
    pub(super) fn fit_into(&mut self, validity: Duration) {
        self.grace = self.grace.min(validity / 3);
        self.margin = self.margin.min(validity / 20);
    }

    /// How long before the end of the lease the command gets its first signal.
    pub(super) fn notice(&self) -> Duration {
        match self.on_lost {
            OnLost::Term => self.margin + self.grace,
            OnLost::Kill => self.margin,
            OnLost::Ignore => Duration::ZERO,
        }
    }

    /// Records the start of the command, from which `--max-hold` counts.
    pub(super) fn command_started(&mut self, now: Timestamp) {
        self.end = self.max_hold.map_or(NEVER, |max_hold| now + max_hold);
    }

    /// Records the exit of the command. Its remaining processes may finish within the grace period.
    pub(super) fn command_exited(&mut self, now: Timestamp) {
        self.end = self.end.min(now + self.grace);
    }

    /// What to do next, and when, if the lock is not extended before.
    pub(super) fn next(&self, valid_until: Timestamp) -> (Timestamp, Step) {
        let gone_by = match self.on_lost {
            OnLost::Term | OnLost::Kill => before(valid_until, self.margin),
            OnLost::Ignore => NEVER,
        };
        match self.stage {
            Stage::Running => {
                let lost = match self.on_lost {
                    OnLost::Term => (before(gone_by, self.grace), Step::Terminate),
                    OnLost::Kill | OnLost::Ignore => (gone_by, Step::Kill),
                };
                lost.min((self.end, Step::Terminate))
            }
            Stage::Terminating { kill_at } => (kill_at.min(gone_by), Step::Kill),
            Stage::Killed { at } => (at + KILL_TIMEOUT, Step::GiveUp),
        }
    }

    /// The step to take immediately when the lock is lost. `None` with `--on-lost ignore`, or if the command
    /// is already being stopped.
    pub(super) fn step_on_loss(&self) -> Option<Step> {
        match (self.stage, self.on_lost) {
            (Stage::Running, OnLost::Term) => Some(Step::Terminate),
            (Stage::Running, OnLost::Kill) => Some(Step::Kill),
            _ => None,
        }
    }

    /// Whether `--max-hold` or the grace period after the command's exit has elapsed.
    pub(super) fn is_overdue(&self, now: Timestamp) -> bool {
        now >= self.end
    }

    /// Whether the command must not outlive the lock.
    pub(super) fn ends_with_the_lock(&self) -> bool {
        self.on_lost != OnLost::Ignore
    }

    /// Records that the step was taken.
    pub(super) fn record_step(&mut self, step: Step, now: Timestamp) {
        self.stage = match step {
            Step::Terminate => Stage::Terminating { kill_at: now + self.grace },
            Step::Kill | Step::GiveUp => Stage::Killed { at: now },
        };
    }

    /// When the reaper kills the job if the supervisor has not.
    pub(super) fn reaper_deadline(&self, valid_until: Timestamp) -> Timestamp {
        before(valid_until, self.margin / 2)
    }
}

fn before(moment: Timestamp, length: Duration) -> Timestamp {
    let micros = u64::try_from(length.as_micros()).unwrap_or(u64::MAX);
    Timestamp::from_micros(moment.as_micros().saturating_sub(micros))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct CommandLine {
        #[command(flatten)]
        args: RunArgs,
    }

    fn schedule(options: &[&str]) -> Result<Schedule, Failure> {
        let words = ["run", "r"].iter().chain(options).chain(&["--", "true"]);
        let mut schedule = Schedule::new(&CommandLine::parse_from(words).args)?;
        schedule.command_started(at(0));
        Ok(schedule)
    }

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(millis)
    }

    #[test]
    fn a_command_gets_sigterm_and_sigkill_before_validity_ends() {
        let mut schedule = schedule(&["--ttl", "20s", "--grace", "4s"]).unwrap();
        assert_eq!(schedule.next(at(20_000)), (at(15_000), Step::Terminate));
        assert_eq!(schedule.next(at(30_000)), (at(25_000), Step::Terminate), "an extension moves it");
        schedule.record_step(Step::Terminate, at(15_000));
        assert_eq!(schedule.next(at(20_000)), (at(19_000), Step::Kill));
        schedule.record_step(Step::Kill, at(19_000));
        assert_eq!(schedule.next(at(20_000)), (at(21_000), Step::GiveUp));
    }

    #[test]
    fn sigkill_is_due_after_the_grace_period_or_before_expiry() {
        let mut schedule = schedule(&["--ttl", "20s", "--grace", "4s"]).unwrap();
        assert_eq!(schedule.step_on_loss(), Some(Step::Terminate));
        schedule.record_step(Step::Terminate, at(2_000));
        assert_eq!(schedule.step_on_loss(), None, "once is enough");
        assert_eq!(schedule.next(at(20_000)), (at(6_000), Step::Kill));
        assert_eq!(schedule.next(at(5_000)), (at(4_000), Step::Kill));
        assert_eq!(schedule.next(at(10)), (at(0), Step::Kill), "after a suspend: at once");
    }

    #[test]
    fn a_short_validity_shortens_the_grace_period() {
        let mut schedule = schedule(&["--ttl", "60s", "--grace", "20s"]).unwrap();
        schedule.fit_into(Duration::from_secs(59));
        assert_eq!(schedule.next(at(59_000)).1, Step::Terminate);
        schedule.fit_into(Duration::from_secs(6));
        assert_eq!(schedule.next(at(6_000)), (at(3_700), Step::Terminate));
        schedule.record_step(Step::Terminate, at(3_700));
        assert_eq!(schedule.next(at(6_000)), (at(5_700), Step::Kill));
    }

    #[test]
    fn max_hold_and_an_exit_stop_the_job_while_the_lease_is_valid() {
        let mut schedule = schedule(&["--ttl", "20s", "--max-hold", "3s"]).unwrap();
        assert_eq!(schedule.next(at(20_000)), (at(3_000), Step::Terminate));
        schedule.command_exited(at(1_000));
        assert_eq!(schedule.next(at(20_000)), (at(3_000), Step::Terminate));
        let mut schedule = super::tests::schedule(&["--ttl", "6s"]).unwrap();
        schedule.command_exited(at(1_000));
        assert_eq!(schedule.next(at(20_000)), (at(2_000), Step::Terminate), "what it left running");
    }

    #[test]
    fn on_lost_selects_the_step_after_a_loss() {
        let kill = schedule(&["--ttl", "20s", "--on-lost", "kill"]).unwrap();
        assert_eq!(
            (kill.next(at(20_000)), kill.step_on_loss()),
            ((at(19_000), Step::Kill), Some(Step::Kill))
        );
        let ignore = schedule(&["--ttl", "20s", "--on-lost", "ignore"]).unwrap();
        assert_eq!((ignore.next(at(20_000)).0, ignore.step_on_loss()), (NEVER, None));
    }

    #[test]
    fn a_grace_period_that_leaves_no_time_to_extend_is_refused() {
        assert!(schedule(&["--ttl", "9s", "--grace", "3s"]).is_ok());
        assert_eq!(schedule(&["--ttl", "9s", "--grace", "3001ms"]).unwrap_err().exit, Exit::Usage);
    }
}
