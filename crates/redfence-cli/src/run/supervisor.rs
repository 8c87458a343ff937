//! Runs the command for as long as the lock is held, and no longer.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::clock::Clock;
use redfence::lock::{LostReason, MinHold};
use redfence_proto::Timestamp;
use rustix::process::Signal;

use super::args::{Daemons, OnLost, RunArgs};
use super::channel::Event;
use super::held::HeldLocks;
use super::job::Job;
use super::min_hold;
use super::schedule::{Schedule, Step};
use super::signals::{self, Signals};
use super::state::LeaseState;
use super::terminal::{self, Terminal};
use super::tree::ProcessScope;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::note;

/// A lock, and what is needed to run a command under it.
pub(super) struct Supervisor {
    guard: HeldLocks,
    clock: Arc<dyn Clock>,
    schedule: Schedule,
    state: LeaseState,
    /// A termination signal has arrived.
    stop_requested: bool,
    /// Like `stop_requested`, but not set by a SIGHUP to a running command, which may only reload its
    /// configuration.
    resign_requested: bool,
    /// A termination signal arrived before the command ended, and the command did not succeed.
    interrupted: bool,
    /// `--max-hold` stopped the command.
    max_hold_exceeded: bool,
}

/// How a command under a lock ended.
pub(super) struct RunOutcome {
    pub(super) outcome: Result<Exit, Failure>,
    /// All processes of the command have exited.
    pub(super) gone: bool,
    /// The command was stopped only because the lock ended.
    pub(super) can_restart: bool,
    /// A release that reports `NotHeld` counts as a break.
    pub(super) relies_on_release: bool,
}

impl RunOutcome {
    /// The command's exit code, if a break would replace it.
    fn code_to_replace(&self, args: &RunArgs) -> Option<u8> {
        match self.outcome {
            Ok(Exit::Command(code)) if args.on_lost != OnLost::Ignore => Some(code),
            _ => None,
        }
    }

    /// Replaces the command's exit code, because its lock was gone when it ended.
    pub(super) fn report_break(&mut self, args: &RunArgs) {
        if let Some(code) = self.code_to_replace(args) {
            let lock_name = &args.resource;
            let what =
                format!("the lock on {lock_name:?} was lost before the command ended with exit code {code}");
            let next = "check whether another job ran beside it; the lock may have been broken, or the nodes have lost \
                        their data";
            self.outcome = Err(Failure::new(Exit::Lost, what).next(next));
        }
    }
}

/// Why the supervisor stopped the command.
#[derive(Clone, Copy, Debug)]
enum StopCause {
    /// The lock could not be extended in time.
    NotExtended,
    Lost(LostReason),
    MaxHold,
}

enum Wakeup {
    Due(Step),
    Job(Event),
    Signal(Signal),
    Extended(Timestamp),
    Lost(LostReason),
}

impl Supervisor {
    pub(super) const fn new(
        guard: HeldLocks,
        clock: Arc<dyn Clock>,
        schedule: Schedule,
        state: LeaseState,
    ) -> Self {
        Self {
            guard,
            clock,
            schedule,
            state,
            stop_requested: false,
            resign_requested: false,
            interrupted: false,
            max_hold_exceeded: false,
        }
    }

    /// Runs the command to its end, and releases the lock.
    pub(super) async fn run(
        mut self,
        locks: &DistributedLock,
        args: &RunArgs,
        hold: &MinHold,
        signals: &mut Signals,
    ) -> RunOutcome {
        let end = hold.end();
        let is_stored = min_hold::extend_to_end(hold, &self.guard, end).await;
        let running = match self.wait_for_validity(args.ttl).await {
            Ok(()) => self.start(args).await,
            Err(failure) => Err(failure),
        };
        let (ended, gone, started) = match running {
            Ok(running) => {
                let (ended, gone) = running.run(signals).await;
                (ended, gone, true)
            }
            Err(failure) => (Err(failure), true, false),
        };
        let is_lost = ended.as_ref().is_err_and(|failure| failure.exit == Exit::Lost);
        let can_restart = is_lost && !self.resign_requested && !self.max_hold_exceeded;
        let mut ended = RunOutcome { outcome: ended, gone, can_restart, relies_on_release: false };
        if !gone {
            self.guard.keep();
            return ended;
        }
        // On Redis a check decides, because a release also reports `NotHeld` for a valid lease if a node rejoins
        // meanwhile (`R27`).
        let is_redis = locks.backend_name() == "redlock";
        let is_kept = started && !self.interrupted && !hold.is_over(&self.guard, end);
        let needs_check = is_kept || (is_redis && ended.code_to_replace(args).is_some());
        let is_broken = needs_check && self.guard.is_known_lost(locks).await;
        // After the check, because a key that has expired meanwhile is no evidence of a break (`R31`).
        let is_unexpired = self.guard.is_unexpired();
        if is_broken && is_unexpired {
            ended.report_break(args);
        }
        ended.relies_on_release = is_unexpired && !is_redis;
        if is_kept && !is_broken {
            min_hold::finish(hold, self.guard, end, is_stored, self.stop_requested, signals).await;
            return ended;
        }
        let was_not_held = self.guard.release().await;
        if was_not_held && ended.relies_on_release {
            ended.report_break(args);
        }
        ended
    }

    async fn start(&mut self, args: &RunArgs) -> Result<RunningJob<'_>, Failure> {
        let Some((program, arguments)) = args.command.split_first() else {
            return Err(Failure::new(Exit::Usage, "no command is given"));
        };
        let published_until = self.guard.valid_until();
        self.state.update();
        let kill_at =
            self.schedule.ends_with_the_lock().then(|| self.schedule.reaper_deadline(published_until));
        let job = Job::start(program, arguments, &self.state, kill_at).await?;
        self.schedule.command_started(self.clock.now());
        Ok(RunningJob {
            supervisor: self,
            job,
            terminal: Terminal::open(),
            daemons: args.daemons,
            published_until,
            status: None,
            cause: None,
            lost: false,
            interrupts: 0,
            stopping: false,
        })
    }

    /// Waits for the first extension if a slow acquisition has left too little validity to stop a command in
    /// time. Fails if the lock is lost.
    async fn wait_for_validity(&mut self, ttl: Duration) -> Result<(), Failure> {
        let lease = &self.guard;
        // ZooKeeper may grant far less than the requested TTL.
        let granted =
            if self.is_on_zookeeper() { lease.weakest_lease().age() + lease.remaining() } else { ttl };
        if lease.remaining() < granted.min(ttl) / 4 {
            tokio::select! {
                _ = lease.extended(lease.valid_until()) => {}
                _ = lease.lost() => {}
            }
        }
        // The combined lease of several locks reflects a loss later than the individual leases do.
        let weakest_lease = lease.weakest_lease();
        if let Some(reason) = weakest_lease.lost_reason().or_else(|| lease.lost_reason()) {
            let lock_name = weakest_lease.resource();
            let what =
                format!("the lock on {lock_name:?} was lost ({reason}) before the command was started");
            let next = if reason == LostReason::Expired { "use a longer --ttl" } else { "try again" };
            return Err(Failure::new(Exit::Lost, what).next(next));
        }
        self.schedule.fit_into(lease.remaining());
        Ok(())
    }

    fn is_on_zookeeper(&self) -> bool {
        self.guard.weakest_lease().fence().is_some_and(|fence| fence.backend.as_str() == "zookeeper")
    }
}

/// The supervisor's state while the command runs.
struct RunningJob<'a> {
    supervisor: &'a mut Supervisor,
    job: Job,
    terminal: Terminal,
    daemons: Daemons,
    /// The end of validity that was last passed to the command and the reaper.
    published_until: Timestamp,
    /// The exit status of the command itself. Its descendants may still run.
    status: Option<ExitStatus>,
    cause: Option<StopCause>,
    lost: bool,
    interrupts: u32,
    /// The supervisor has begun to stop the job, with SIGTERM or SIGKILL.
    stopping: bool,
}

impl RunningJob<'_> {
    /// Returns the command's outcome, and whether all of its processes have exited.
    async fn run(mut self, signals: &mut Signals) -> (Result<Exit, Failure>, bool) {
        let gone = loop {
            match self.wait(signals).await {
                Wakeup::Due(Step::GiveUp) => break false,
                Wakeup::Due(step) => {
                    let is_overdue = self.supervisor.schedule.is_overdue(self.supervisor.clock.now());
                    self.stop_job(step, if is_overdue { StopCause::MaxHold } else { StopCause::NotExtended });
                }
                Wakeup::Job(Event::Gone) => break true,
                Wakeup::Job(Event::Ended(status)) => self.on_command_exit(ExitStatus::from_raw(status)),
                Wakeup::Job(Event::Stopped(signal)) => self.on_command_suspended(signal),
                Wakeup::Job(Event::Expired) => self.stop_job(Step::Kill, StopCause::NotExtended),
                Wakeup::Job(Event::Signalled(signal)) => {
                    if let Some(signal) = Signal::from_named_raw(signal) {
                        self.on_signal(signal);
                    }
                }
                Wakeup::Signal(signal) => self.on_signal(signal),
                Wakeup::Extended(until) => self.on_extended(until),
                Wakeup::Lost(reason) => self.on_lost(reason),
            }
        };
        let interrupted = self.status.is_some_and(|status| status.signal() == Some(Signal::INT.as_raw()));
        signals.missed_ctrl_c = self.terminal.take_back() && interrupted;
        let outcome = self.outcome(gone);
        let remaining = self.job.describe(ProcessScope::All);
        if !gone {
            let names = remaining.map(|names| format!(": {names}")).unwrap_or_default();
            note!(
                "warning: the lock is left to expire, because processes of the command cannot be killed{names}"
            );
            return (outcome, false);
        }
        if self.daemons == Daemons::Warn
            && let Some(names) = remaining
        {
            note!(
                "warning: daemons of the command keep running without the lock: {names}; choose with --daemons keep or stop"
            );
        }
        self.job.stop_reaper();
        (outcome, true)
    }

    /// The processes that must be gone before the lock is released. A command that exits by itself may
    /// have started a service on purpose.
    fn scope(&self) -> ProcessScope {
        let exited = self.status.is_some_and(|status| status.code().is_some());
        let by_itself = exited && self.cause.is_none() && !self.supervisor.stop_requested;
        if by_itself && self.daemons != Daemons::Stop { ProcessScope::Session } else { ProcessScope::All }
    }

    async fn wait(&mut self, signals: &mut Signals) -> Wakeup {
        let lease = &self.supervisor.guard;
        let (at, step) = self.supervisor.schedule.next(lease.valid_until());
        let due = self.supervisor.clock.sleep(at.since(self.supervisor.clock.now()));
        let scope = self.scope();
        tokio::select! {
            biased;
            // Job events and extensions precede the timer, because they can make its step unnecessary.
            event = self.job.next(scope) => Wakeup::Job(event),
            until = lease.extended(self.published_until) => Wakeup::Extended(until),
            () = due => Wakeup::Due(step),
            signal = signals.next() => Wakeup::Signal(signal),
            reason = lease.lost(), if !self.lost => Wakeup::Lost(reason),
        }
    }

    fn stop_job(&mut self, step: Step, cause: StopCause) {
        if self.status.is_none() && self.cause.is_none() {
            self.cause = Some(cause);
            self.supervisor.max_hold_exceeded = matches!(cause, StopCause::MaxHold);
        }
        let leftovers = self.status.is_some() && !self.stopping && !self.supervisor.stop_requested;
        let names = leftovers.then(|| self.job.describe(self.scope())).flatten();
        self.take_step(step);
        if leftovers {
            let names = names.map(|names| format!(": {names}")).unwrap_or_default();
            note!(
                "warning: the command has exited, so its background processes are being stopped{names}; end a script with `wait` to let them finish"
            );
        }
    }

    fn take_step(&mut self, step: Step) {
        let scope = self.scope();
        self.stopping = true;
        match step {
            Step::Terminate => {
                self.job.signal(Signal::TERM, scope);
                // A suspended process handles SIGTERM only after it is resumed.
                self.job.signal(Signal::CONT, scope);
            }
            Step::Kill | Step::GiveUp => self.job.signal(Signal::KILL, scope),
        }
        self.supervisor.schedule.record_step(step, self.supervisor.clock.now());
    }

    fn on_extended(&mut self, until: Timestamp) {
        self.published_until = until;
        self.job.kill_at(self.supervisor.schedule.reaper_deadline(until));
        self.supervisor.state.update();
    }

    fn on_lost(&mut self, reason: LostReason) {
        self.lost = true;
        self.supervisor.state.update();
        match self.supervisor.schedule.step_on_loss() {
            Some(step) if reason == LostReason::Expired => self.stop_job(step, StopCause::NotExtended),
            Some(step) => self.stop_job(step, StopCause::Lost(reason)),
            None if !self.supervisor.schedule.ends_with_the_lock() => {
                note!("the lock is lost ({reason}); the command continues because of --on-lost ignore");
            }
            None => {}
        }
    }

    fn on_signal(&mut self, signal: Signal) {
        match signal {
            Signal::CHILD => self.job.reap(),
            Signal::INT if self.interrupts > 0 => self.take_step(Step::Kill),
            _ => {
                // Record the request here, because the command may have exited before the signal.
                self.supervisor.stop_requested |= signals::is_termination(signal);
                let may_reload = signal == Signal::HUP && !self.stopping && self.status.is_none();
                self.supervisor.resign_requested |= signals::is_termination(signal) && !may_reload;
                self.interrupts += u32::from(signal == Signal::INT);
                // The meaning of the other signals is up to the command, and they could kill its helpers.
                let reaches_descendants =
                    matches!(signal, Signal::INT | Signal::TERM | Signal::TSTP | Signal::CONT);
                self.job.signal(signal, if reaches_descendants { self.scope() } else { ProcessScope::Group });
            }
        }
        if signal == Signal::TSTP {
            self.terminal.take_back();
            terminal::suspend();
        }
    }

    fn on_command_exit(&mut self, status: ExitStatus) {
        self.status = Some(status);
        self.supervisor.interrupted = self.supervisor.stop_requested && !status.success();
        self.supervisor.schedule.command_exited(self.supervisor.clock.now());
    }

    /// Handles a suspension of the command: it accessed the terminal from the background, or received Ctrl-Z.
    fn on_command_suspended(&mut self, signal: i32) {
        if [Signal::TTIN.as_raw(), Signal::TTOU.as_raw()].contains(&signal) {
            if self.terminal.exists() && !self.terminal.lend(self.job.group()) {
                // This process is in the background too, so it stops until the user runs `fg`.
                terminal::suspend_job();
            }
            self.job.signal(Signal::CONT, ProcessScope::Group);
        } else if self.terminal.take_back() {
            terminal::suspend_job();
            self.job.signal(Signal::CONT, ProcessScope::Group);
        }
    }

    fn outcome(&self, gone: bool) -> Result<Exit, Failure> {
        let consequence = if gone { "was stopped" } else { "had to stop, but part of it is still running" };
        let lock_name = self.supervisor.guard.weakest_lease().resource();
        let (what, next) = match self.cause {
            None => {
                let status = self.status.unwrap_or(ExitStatus::from_raw(Signal::KILL.as_raw()));
                return Ok(match status.signal() {
                    Some(signal) => Exit::killed_by(signal),
                    None => Exit::Command(
                        status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX),
                    ),
                });
            }
            Some(StopCause::NotExtended) => (
                format!("the lock on {lock_name:?} could not be extended, so the command {consequence}"),
                "check whether the nodes were unreachable (redfence status) or this machine was paused; a \
                 longer --ttl tolerates longer outages",
            ),
            Some(StopCause::Lost(reason)) => (
                format!("the lock on {lock_name:?} was lost ({reason}), and the command {consequence}"),
                "it may have been released manually, or the nodes have lost their data",
            ),
            Some(StopCause::MaxHold) => (
                format!(
                    "the time that --max-hold allows for {lock_name:?} is over, so the command {consequence}"
                ),
                "use a longer --max-hold",
            ),
        };
        Err(Failure::new(Exit::Lost, what).next(next))
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};
    use redfence::lock::BackendId;
    use redfence::lock::clock::SystemClock;
    use redfence::node::EmbeddedCluster;

    use super::*;

    #[tokio::test]
    async fn no_command_starts_if_one_of_several_locks_is_lost() {
        let ttl = Duration::from_secs(3600);
        let cluster = EmbeddedCluster::start(3).await.unwrap();
        let locks = DistributedLock::builder().nodes(cluster.urls()).ttl(ttl).build().unwrap();
        let guard = locks.lock_all(["a", "b"]).await.unwrap();
        locks.release_owner("b", guard.leases()[1].owner()).await.unwrap();
        guard.extend(ttl).await.unwrap_err();
        // Simulates a combined lease that does not reflect the loss yet.
        let unaware = locks.lock("c").await.unwrap();
        let guard = HeldLocks::All(guard, unaware.lease().clone());

        let started = supervisor(&locks, guard).wait_for_validity(ttl).await;
        assert_eq!(started.unwrap_err().exit, Exit::Lost);
    }

    #[tokio::test]
    async fn a_shortened_zookeeper_lease_is_used_at_once() {
        let cluster = EmbeddedCluster::start(3).await.unwrap();
        let builder =
            DistributedLock::builder().nodes(cluster.urls()).backend_id(BackendId::new("zookeeper"));
        let locks = builder.build().unwrap();
        let guard = locks.lock("a").auto_extend(false).await.unwrap();
        let mut supervisor = supervisor(&locks, HeldLocks::One(guard));
        assert!(supervisor.wait_for_validity(Duration::from_secs(3600)).await.is_ok());
    }

    fn supervisor(locks: &DistributedLock, guard: HeldLocks) -> Supervisor {
        let line = RunArgs::augment_args(Command::new("run")).get_matches_from(["run", "a", "--", "true"]);
        let schedule = Schedule::new(&RunArgs::from_arg_matches(&line).unwrap()).unwrap();
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        let state = LeaseState::new(&guard, "a", locks.backend_id(), Arc::clone(&clock));
        Supervisor::new(guard, clock, schedule, state)
    }
}
