//! Runs the command for as long as the lock is held, and no longer.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use redfence::lock::LostReason;
use redfence::lock::MinHold;
use redfence::lock::clock::Clock;
use redfence_proto::Timestamp;
use rustix::process::Signal;

use super::args::{Daemons, RunArgs};
use super::channel::Event;
use super::held::Held;
use super::job::Job;
use super::min_hold;
use super::schedule::{Schedule, Step};
use super::signals::{self, Signals};
use super::state::State;
use super::terminal::{self, Terminal};
use super::tree::Reach;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::note;

/// A lock, and what is needed to run a command under it.
pub(super) struct Supervisor {
    guard: Held,
    clock: Arc<dyn Clock>,
    schedule: Schedule,
    state: State,
    /// A termination signal has arrived.
    told_to_end: bool,
    /// Like `stop_requested`, but not set by a SIGHUP to a running command, which may only reload its
    /// configuration.
    told_to_resign: bool,
    /// A termination signal arrived before the command ended, and the command did not succeed.
    interrupted: bool,
    /// `--max-hold` stopped the command.
    overdue: bool,
}

/// How a command under a lock ended.
pub(super) struct Ended {
    pub(super) outcome: Result<Exit, Failure>,
    /// All processes of the command have exited.
    pub(super) gone: bool,
    /// The command was stopped only because the lock ended.
    pub(super) can_restart: bool,
}

/// Why the supervisor stopped the command.
#[derive(Clone, Copy, Debug)]
enum Cause {
    /// The lock could not be extended in time.
    NotExtended,
    Lost(LostReason),
    MaxHold,
}

enum Woken {
    Due(Step),
    Job(Event),
    Signal(Signal),
    Extended(Timestamp),
    Lost(LostReason),
}

impl Supervisor {
    pub(super) const fn new(guard: Held, clock: Arc<dyn Clock>, schedule: Schedule, state: State) -> Self {
        Self {
            guard,
            clock,
            schedule,
            state,
            told_to_end: false,
            told_to_resign: false,
            interrupted: false,
            overdue: false,
        }
    }

    /// Runs the command to its end, and releases the lock.
    pub(super) async fn run(mut self, args: &RunArgs, hold: &MinHold, signals: &mut Signals) -> Ended {
        let end = hold.end();
        min_hold::store(hold, &self.guard, end).await;
        let running = match self.wait_for_time(args.ttl).await {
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
        let can_restart = is_lost && !self.told_to_resign && !self.overdue;
        if !gone {
            self.guard.keep();
        } else if started && !self.interrupted {
            min_hold::finish(hold, self.guard, end, self.told_to_end, signals).await;
        } else {
            self.guard.release().await;
        }
        Ended { outcome: ended, gone, can_restart }
    }

    async fn start(&mut self, args: &RunArgs) -> Result<Running<'_>, Failure> {
        let Some((program, arguments)) = args.command.split_first() else {
            return Err(Failure::new(Exit::Usage, "no command is given"));
        };
        let told = self.guard.valid_until();
        self.state.update();
        let kill_at = self.schedule.ends_with_the_lock().then(|| self.schedule.last_moment(told));
        let job = Job::start(program, arguments, &self.state, kill_at).await?;
        self.schedule.begin(self.clock.now());
        Ok(Running {
            lock: self,
            job,
            terminal: Terminal::open(),
            daemons: args.daemons,
            told,
            status: None,
            cause: None,
            lost: false,
            interrupts: 0,
            stopping: false,
        })
    }

    /// Waits for the first extension if a slow acquisition has left too little validity to stop a command in
    /// time. Fails if the lock is lost.
    async fn wait_for_time(&mut self, ttl: Duration) -> Result<(), Failure> {
        let lease = &self.guard;
        // ZooKeeper may grant far less than the requested TTL.
        let granted = if self.is_on_zookeeper() { lease.weakest().age() + lease.remaining() } else { ttl };
        if lease.remaining() < granted.min(ttl) / 4 {
            tokio::select! {
                _ = lease.extended(lease.valid_until()) => {}
                _ = lease.lost() => {}
            }
        }
        // The combined lease of several locks reflects a loss later than the individual leases do.
        let weakest = lease.weakest();
        if let Some(reason) = weakest.lost_reason().or_else(|| lease.lost_reason()) {
            let resource = weakest.resource();
            let what = format!("the lock on {resource:?} was lost ({reason}) before the command was started");
            let next = if reason == LostReason::Expired { "use a longer --ttl" } else { "try again" };
            return Err(Failure::new(Exit::Lost, what).next(next));
        }
        self.schedule.fit_into(lease.remaining());
        Ok(())
    }

    fn is_on_zookeeper(&self) -> bool {
        self.guard.weakest().fence().is_some_and(|fence| fence.backend.as_str() == "zookeeper")
    }
}

/// The supervisor's state while the command runs.
struct Running<'a> {
    lock: &'a mut Supervisor,
    job: Job,
    terminal: Terminal,
    daemons: Daemons,
    /// The end of validity that was last passed to the command and the reaper.
    told: Timestamp,
    /// The exit status of the command itself. Its descendants may still run.
    status: Option<ExitStatus>,
    cause: Option<Cause>,
    lost: bool,
    interrupts: u32,
    /// The supervisor has begun to stop the job, with SIGTERM or SIGKILL.
    stopping: bool,
}

impl Running<'_> {
    /// Returns the command's outcome, and whether all of its processes have exited.
    async fn run(mut self, signals: &mut Signals) -> (Result<Exit, Failure>, bool) {
        let gone = loop {
            match self.wait(signals).await {
                Woken::Due(Step::GiveUp) => break false,
                Woken::Due(step) => {
                    let over = self.lock.schedule.is_over(self.lock.clock.now());
                    self.end(step, if over { Cause::MaxHold } else { Cause::NotExtended });
                }
                Woken::Job(Event::Gone) => break true,
                Woken::Job(Event::Ended(status)) => self.ended(ExitStatus::from_raw(status)),
                Woken::Job(Event::Stopped(signal)) => self.stopped(signal),
                Woken::Job(Event::Expired) => self.end(Step::Kill, Cause::NotExtended),
                Woken::Job(Event::Signalled(signal)) => {
                    if let Some(signal) = Signal::from_named_raw(signal) {
                        self.signalled(signal);
                    }
                }
                Woken::Signal(signal) => self.signalled(signal),
                Woken::Extended(until) => self.extended(until),
                Woken::Lost(reason) => self.lost(reason),
            }
        };
        let interrupted = self.status.is_some_and(|status| status.signal() == Some(Signal::INT.as_raw()));
        signals.missed_ctrl_c = self.terminal.take_back() && interrupted;
        let outcome = self.outcome(gone);
        let remaining = self.job.describe(Reach::All);
        if !gone {
            let names = remaining.map(|names| format!(": {names}")).unwrap_or_default();
            note!(
                "warning: the lock is left to expire, because processes of the command cannot be killed{names}"
            );
            return (outcome, false);
        }
        if let Some(names) = remaining.filter(|_| self.daemons == Daemons::Warn) {
            note!(
                "warning: daemons of the command keep running without the lock: {names}; choose with --daemons keep or stop"
            );
        }
        self.job.dismiss();
        (outcome, true)
    }

    /// The processes that must be gone before the lock is released. A command that exits by itself may
    /// have started a service on purpose.
    fn reach(&self) -> Reach {
        let exited = self.status.is_some_and(|status| status.code().is_some());
        let by_itself = exited && self.cause.is_none() && !self.lock.told_to_end;
        if by_itself && self.daemons != Daemons::Stop { Reach::Session } else { Reach::All }
    }

    async fn wait(&mut self, signals: &mut Signals) -> Woken {
        let lease = &self.lock.guard;
        let (at, step) = self.lock.schedule.next(lease.valid_until());
        let due = self.lock.clock.sleep(at.since(self.lock.clock.now()));
        let reach = self.reach();
        tokio::select! {
            biased;
            // Job events and extensions precede the timer, because they can make its step unnecessary.
            event = self.job.next(reach) => Woken::Job(event),
            until = lease.extended(self.told) => Woken::Extended(until),
            () = due => Woken::Due(step),
            signal = signals.next() => Woken::Signal(signal),
            reason = lease.lost(), if !self.lost => Woken::Lost(reason),
        }
    }

    fn end(&mut self, step: Step, cause: Cause) {
        if self.status.is_none() && self.cause.is_none() {
            self.cause = Some(cause);
            self.lock.overdue = matches!(cause, Cause::MaxHold);
        }
        let leftovers = self.status.is_some() && !self.stopping && !self.lock.told_to_end;
        let names = leftovers.then(|| self.job.describe(self.reach())).flatten();
        self.take(step);
        if leftovers {
            let names = names.map(|names| format!(": {names}")).unwrap_or_default();
            note!(
                "warning: the command has exited, so its background processes are being stopped{names}; end a script with `wait` to let them finish"
            );
        }
    }

    fn take(&mut self, step: Step) {
        let reach = self.reach();
        self.stopping = true;
        match step {
            Step::Terminate => {
                self.job.signal(Signal::TERM, reach);
                // A suspended process handles SIGTERM only after it is resumed.
                self.job.signal(Signal::CONT, reach);
            }
            Step::Kill | Step::GiveUp => self.job.signal(Signal::KILL, reach),
        }
        self.lock.schedule.taken(step, self.lock.clock.now());
    }

    fn extended(&mut self, until: Timestamp) {
        self.told = until;
        self.job.kill_at(self.lock.schedule.last_moment(until));
        self.lock.state.update();
    }

    fn lost(&mut self, reason: LostReason) {
        self.lost = true;
        self.lock.state.update();
        match self.lock.schedule.lost() {
            Some(step) if reason == LostReason::Expired => self.end(step, Cause::NotExtended),
            Some(step) => self.end(step, Cause::Lost(reason)),
            None if !self.lock.schedule.ends_with_the_lock() => {
                note!("the lock is lost ({reason}); the command continues because of --on-lost ignore");
            }
            None => {}
        }
    }

    fn signalled(&mut self, signal: Signal) {
        match signal {
            Signal::CHILD => self.job.reap(),
            Signal::INT if self.interrupts > 0 => self.take(Step::Kill),
            _ => {
                // Record the request here, because the command may have exited before the signal.
                self.lock.told_to_end |= signals::ends(signal);
                let may_reload = signal == Signal::HUP && !self.stopping && self.status.is_none();
                self.lock.told_to_resign |= signals::ends(signal) && !may_reload;
                self.interrupts += u32::from(signal == Signal::INT);
                // The meaning of the other signals is up to the command, and they could kill its helpers.
                let for_all = matches!(signal, Signal::INT | Signal::TERM | Signal::TSTP | Signal::CONT);
                self.job.signal(signal, if for_all { self.reach() } else { Reach::Group });
            }
        }
        if signal == Signal::TSTP {
            self.terminal.take_back();
            terminal::suspend();
        }
    }

    fn ended(&mut self, status: ExitStatus) {
        self.status = Some(status);
        self.lock.interrupted = self.lock.told_to_end && !status.success();
        self.lock.schedule.finish(self.lock.clock.now());
    }

    /// Handles a suspension of the command: it accessed the terminal from the background, or received Ctrl-Z.
    fn stopped(&mut self, signal: i32) {
        if [Signal::TTIN.as_raw(), Signal::TTOU.as_raw()].contains(&signal) {
            if self.terminal.exists() && !self.terminal.lend(self.job.group()) {
                // This process is in the background too, so it stops until the user runs `fg`.
                terminal::suspend_job();
            }
            self.job.signal(Signal::CONT, Reach::Group);
        } else if self.terminal.take_back() {
            terminal::suspend_job();
            self.job.signal(Signal::CONT, Reach::Group);
        }
    }

    fn outcome(&self, gone: bool) -> Result<Exit, Failure> {
        let fate = if gone { "was stopped" } else { "had to stop, but part of it is still running" };
        let resource = self.lock.guard.weakest().resource();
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
            Some(Cause::NotExtended) => (
                format!("the lock on {resource:?} could not be extended, so the command {fate}"),
                "check whether the nodes were unreachable (redfence status) or this machine was paused; a \
                 longer --ttl tolerates longer outages",
            ),
            Some(Cause::Lost(reason)) => (
                format!("the lock on {resource:?} was lost ({reason}), and the command {fate}"),
                "it may have been released manually, or the nodes have lost their data",
            ),
            Some(Cause::MaxHold) => (
                format!("the time that --max-hold allows for {resource:?} is over, so the command {fate}"),
                "use a longer --max-hold",
            ),
        };
        Err(Failure::new(Exit::Lost, what).next(next))
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};
    use redfence::DistributedLock;
    use redfence::lock::BackendId;
    use redfence::lock::clock::SystemClock;
    use redfence::node::EmbeddedCluster;

    use super::*;

    #[tokio::test]
    async fn no_command_starts_while_the_loss_of_one_lock_is_on_its_way() {
        let ttl = Duration::from_hours(1);
        let cluster = EmbeddedCluster::start(3).await.unwrap();
        let locks = DistributedLock::builder().nodes(cluster.urls()).ttl(ttl).build().unwrap();
        let guard = locks.lock_all(["a", "b"]).await.unwrap();
        locks.release_owner("b", guard.leases()[1].owner()).await.unwrap();
        guard.extend(ttl).await.unwrap_err();
        // Simulates a combined lease that does not reflect the loss yet.
        let unaware = locks.lock("c").await.unwrap();
        let guard = Held::All(guard, unaware.lease().clone());

        let started = supervisor(&locks, guard).wait_for_time(ttl).await;
        assert_eq!(started.unwrap_err().exit, Exit::Lost);
    }

    #[tokio::test]
    async fn a_shortened_zookeeper_lease_is_used_at_once() {
        let cluster = EmbeddedCluster::start(3).await.unwrap();
        let builder =
            DistributedLock::builder().nodes(cluster.urls()).backend_id(BackendId::new("zookeeper"));
        let locks = builder.build().unwrap();
        let guard = locks.lock("a").auto_extend(false).await.unwrap();
        let mut supervisor = supervisor(&locks, Held::One(guard));
        assert!(supervisor.wait_for_time(Duration::from_hours(1)).await.is_ok());
    }

    fn supervisor(locks: &DistributedLock, guard: Held) -> Supervisor {
        let line = RunArgs::augment_args(Command::new("run")).get_matches_from(["run", "a", "--", "true"]);
        let schedule = Schedule::new(&RunArgs::from_arg_matches(&line).unwrap()).unwrap();
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        let state = State::new(&guard, "a", locks.backend_id(), Arc::clone(&clock));
        Supervisor::new(guard, clock, schedule, state)
    }
}
