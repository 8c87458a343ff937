//! `redfence run`: runs a command under a lock.
//!
//! The command must be gone before another client can acquire the lock. Killing the child when the lease is
//! lost is not enough: that is too late, it misses the child's descendants, and this process may itself be
//! dead or frozen.
//!
//! `supervisor` therefore stops the command ahead of the lease's deadline, at times that `schedule` computes.
//! A `job` is the command with its descendants, which `tree` finds and signals. `reaper` is a second process
//! and the command's parent. It kills the job if this process dies or freezes.

mod alarm;
mod args;
mod channel;
mod enclosing;
mod extension;
mod held;
mod job;
mod metrics;
mod min_hold;
mod nested_read;
mod nowait;
mod procfs;
pub(crate) mod reaper;
mod request;
mod schedule;
mod signals;
mod state;
mod supervisor;
mod terminal;
mod tree;
mod waiting;

use std::net::SocketAddr;
use std::sync::Arc;

use redfence::lock::MinHold;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::error::AcquireError;
use redfence::primitives::MAX_READERS;
use redfence::{DistributedLock, ReleaseOutcome};
use rustix::process::Signal;

use args::OnLost;
pub(crate) use args::RunArgs;
pub(crate) use enclosing::{enclosing_fence, enclosing_folders, enclosing_owners};
pub(crate) use waiting::is_held_by_enclosing_run;

use crate::commands::acquire::outage::OutageWait;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::nodes;
use crate::output::note;
use crate::telemetry::probes;
use held::HeldLocks;
use request::Request;
use schedule::Schedule;
use signals::Signals;
use state::LeaseState;
use supervisor::{RunOutcome, Supervisor};

pub(crate) async fn run(global: &GlobalArgs, args: RunArgs) -> Result<Exit, Failure> {
    if global.json {
        let what = "this command does not support --json: what it prints is the output of the command";
        return Err(Failure::new(Exit::Usage, what).next("read the file that REDFENCE_STATE_FILE names"));
    }
    let mut args = args.normalized();
    if args.outage_timeout.is_some() && !args.nowait {
        let next =
            "add --nowait; a run that waits for the holder also waits through outages, until --timeout";
        return Err(Failure::new(Exit::Usage, "--outage-timeout needs --nowait").next(next));
    }
    if args.leader && args.on_lost == OnLost::Ignore {
        let what = "--leader cannot be combined with --on-lost ignore: the command would outlast its term";
        return Err(Failure::new(Exit::Usage, what).next("use --on-lost term or kill"));
    }
    let outage = OutageWait::start(args.outage_timeout);
    let schedule = Schedule::new(&args)?;
    probes::set(probes::State::NotReady);
    let busy_address = metrics::serve(global, &args).await?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let locks = nodes::client_with(global, |mut builder| {
        if let Some(interval) = extension::interval(global.backend.as_deref(), &args, schedule.notice()) {
            builder = builder.extend_interval(interval);
        }
        OutageWait::observe(outage.as_ref(), builder.clock(Arc::clone(&clock)))
    })?;
    if global.metrics.is_some() {
        let state = if args.leader { probes::State::NotReady } else { probes::State::Running };
        probes::start(redfence::health::HealthCheck::new(locks.clone()), state);
    }
    let hold = MinHold::new(&locks, args.min_hold, args.ttl, outage.as_ref().map(OutageWait::deadline));
    waiting::refuse_deadlock(&locks, &args).await?;
    nested_read::resolve(&locks, &mut args).await?;
    // Listen before acquiring, so that no signal is missed between the grant and the start of the command.
    let mut signals = Signals::listen().map_err(|error| Failure::new(Exit::Internal, error))?;
    let is_exclusive = args.permits.is_none() && !args.read;
    let service = is_exclusive.then(|| enclosing::lock_service(global, &locks));
    let mut run = Runner { locks: &locks, clock, args: &args, hold: &hold, schedule, busy_address, service };
    let request = Request::new(&locks, &args, &hold);
    let ended = if args.leader {
        run.run_as_leader(&request, &mut signals).await
    } else {
        run.run_once(acquire(global, &locks, &args, &request, outage.as_ref()), &mut signals).await
    };
    let ended = match ended {
        Ok(ended) => ended.outcome,
        Err(AcquireFailure::Stopped(signal)) => Ok(Exit::killed_by(signal.as_raw())),
        Err(AcquireFailure::Error(error)) => not_acquired(&locks, error, &args).await,
    };
    locks.drain(nodes::drain_timeout(global)).await;
    let ended = ended.map(|exit| signals.finish(exit));
    // An exit code above 128 means termination by a signal, so exit without delay.
    if !ended.as_ref().is_ok_and(|exit| exit.code() > 128) {
        finish_rejoin(global, &locks, &mut signals).await;
    }
    ended
}

/// Cron jobs may be the only clients, so a run finishes a rejoin or a conversion that it has begun.
async fn finish_rejoin(global: &GlobalArgs, locks: &DistributedLock, signals: &mut Signals) {
    tokio::select! {
        biased;
        () = locks.admin().finish_rejoin() => {}
        _ = signals.stop() => {}
        () = tokio::time::sleep(nodes::recovery_timeout(global)) => note!("warning: a node has not rejoined or been converted yet; run redfence join"),
    }
}

enum AcquireFailure {
    Error(AcquireError),
    Stopped(Signal),
}

/// The state that is shared by all starts of the command. Only `--leader` starts it more than once.
struct Runner<'a> {
    locks: &'a DistributedLock,
    clock: Arc<dyn Clock>,
    args: &'a RunArgs,
    hold: &'a MinHold,
    schedule: Schedule,
    /// The address of `--metrics`, if it was in use.
    busy_address: Option<SocketAddr>,
    /// The [lock service](enclosing::lock_service), unless the lock is a permit or a reader's.
    service: Option<String>,
}

impl Runner<'_> {
    /// Runs the command in each term, until it ends for a reason other than a loss.
    async fn run_as_leader(
        &mut self,
        request: &Request<'_>,
        signals: &mut Signals,
    ) -> Result<RunOutcome, AcquireFailure> {
        let mut candidate = request.candidate().map_err(|error| AcquireFailure::Error(error.into()))?;
        loop {
            let mut ended =
                self.run_once(async { candidate.campaign().await.map(HeldLocks::Term) }, signals).await?;
            if !ended.gone {
                candidate.keep();
                return Ok(ended);
            }
            // Resign even before a restart: a late extension may have saved the term whose command was
            // stopped.
            let released = candidate.resign().await;
            let was_not_held = released.is_some_and(|released| released.outcome == ReleaseOutcome::NotHeld);
            if was_not_held && ended.relies_on_release {
                ended.report_break(self.args);
            }
            if !ended.can_restart {
                return Ok(ended);
            }
            let lock_name = &self.args.resource;
            note!(
                "warning: the term as leader of {lock_name:?} has ended and the command has stopped; campaigning again"
            );
        }
    }

    /// Waits for the lock, and runs the command to its end.
    async fn run_once(
        &mut self,
        acquiring: impl Future<Output = Result<HeldLocks, AcquireError>>,
        signals: &mut Signals,
    ) -> Result<RunOutcome, AcquireFailure> {
        let guard = tokio::select! {
            biased;
            signal = signals.stop() => return Err(AcquireFailure::Stopped(signal)),
            acquired = acquiring => acquired.map_err(AcquireFailure::Error)?,
            never = waiting::explain(self.locks, self.args) => match never {},
        };
        if let Some(address) = self.busy_address.take() {
            note!("warning: this run serves no metrics, because {address} was in use when it started");
        }
        if let HeldLocks::Term(term) = &guard {
            probes::set(probes::State::Leading(term.clone()));
        }
        let lease = guard.weakest_lease().clone();
        let state =
            LeaseState::new(&guard, &self.args.resource, self.locks.backend_id(), Arc::clone(&self.clock));
        let state = state.with_service(self.service.clone());
        let supervisor = Supervisor::new(guard, Arc::clone(&self.clock), self.schedule.clone(), state);
        let ended = supervisor.run(self.locks, self.args, self.hold, signals).await;
        // The command is stopped while the term is still valid, so the library will see only a release.
        if ended.can_restart && ended.gone && lease.is_held() {
            lease.count_as_expired();
        }
        Ok(ended)
    }
}

async fn acquire(
    global: &GlobalArgs,
    locks: &DistributedLock,
    args: &RunArgs,
    request: &Request<'_>,
    outage: Option<&OutageWait>,
) -> Result<HeldLocks, AcquireError> {
    match outage {
        Some(wait) => wait.repeat(locks, &args.resource, || request.try_acquire()).await,
        None if args.nowait => nowait::acquire(locks, || request.try_acquire(), global.max_rejoin_wait).await,
        None => request.acquire().await,
    }
}

async fn not_acquired(locks: &DistributedLock, error: AcquireError, args: &RunArgs) -> Result<Exit, Failure> {
    if let AcquireError::LostWhileWaiting { .. } = error {
        return Err(Failure::new(Exit::NotAcquired, error).next("try again; the command was not started"));
    }
    let held = matches!(error, AcquireError::Contended { .. });
    let conflict_exit_code = if held { args.conflict_exit_code } else { None };
    match conflict_exit_code {
        Some(0) => Ok(Exit::Ok),
        code => {
            let mut failure = crate::failure::not_acquired(locks, error).await;
            if held && let Some(permits) = args.permits {
                failure =
                    failure.note(format!("all {permits} permits are held, or reserved for earlier waiters"));
                let status = format!("redfence status RESOURCE --permits {permits}");
                failure =
                    failure.next(format!("wait longer (--timeout 30s); to see the holders, run {status}"));
            }
            if held && (args.read || args.write) {
                failure = name_readers(failure, locks, args).await;
            }
            failure.exit = code.map_or(failure.exit, Exit::Command);
            Err(failure)
        }
    }
}

/// Adds the readers' lock names to the failure, because `redfence status` and `break` need those names.
async fn name_readers(mut failure: Failure, locks: &DistributedLock, args: &RunArgs) -> Failure {
    if let Ok(readers) = locks.readers(&args.resource).await
        // Readers block another reader only when all slots are taken.
        && (args.write || readers.locks().len() == MAX_READERS as usize)
        && let Some(lock) = readers.locks().first()
    {
        let lock = crate::output::shell_word(lock);
        let next = format!("wait longer (--timeout 30s); to see who reads, run redfence status {lock}");
        failure = failure.note(readers.to_string()).next(next);
    }
    match args.is_nested_read {
        true => failure
            .note(
                "this run cannot wait, because it would wait for the run --read that encloses it".to_owned(),
            )
            .next("run the inner command directly"),
        false => failure,
    }
}
