//! The supervisor's handle on a job: the command and every process that it starts.
//!
//! The reaper starts the command and reports on it. If the reaper is killed, its children pass to the
//! supervisor, which then watches them itself.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Stdio};
use std::time::Duration;

use redfence_proto::Timestamp;
use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait, waitpid};

use super::channel::{self, Channel, Event, Instruction, Launch, LaunchResult};
use super::reaper;
use super::state::LeaseState;
use super::tree::{self, ProcessScope, ProcessTree};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::METRICS_VARIABLE;
use crate::output::note;

/// How often to check for changes that no signal or message announces.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A running job. Dropping it makes the reaper kill the job, unless it may outlive the lock.
#[derive(Debug)]
pub(super) struct Job {
    tree: ProcessTree,
    /// `None` once the reaper has died and was waited for.
    reaper: Option<Pid>,
    /// `None` once the last message of a dead reaper was read.
    channel: Option<Channel>,
    /// This process had children before the job, as after `helper & exec redfence run ..`.
    has_other_children: bool,
    /// Events that this process observed itself after the reaper died.
    observed: VecDeque<Event>,
    /// SIGKILL was sent, and is repeated until these processes are gone.
    killing: Option<ProcessScope>,
}

impl Job {
    /// Starts the command. The reaper kills the job at `kill_at`, unless the deadline is extended before
    /// then.
    pub(super) async fn start(
        program: &OsStr,
        arguments: &[OsString],
        state: &LeaseState,
        kill_at: Option<Timestamp>,
    ) -> Result<Self, Failure> {
        let has_other_children = wait(WaitOptions::NOHANG).is_ok();
        tree::adopt_orphans();
        let leader = GroupLeader::start().map_err(reaper_failure)?;
        let group = Pid::from_child(&leader.0);
        let launch = Launch {
            program: program.to_owned(),
            arguments: arguments.to_vec(),
            group: group.as_raw_pid(),
            kill_at: kill_at.map(Timestamp::as_micros),
            state_directory: state.folder().map(OsString::from),
        };
        let (reaper, mut channel) = start_reaper(&launch, state).map_err(reaper_failure)?;
        let launched: Option<LaunchResult> = channel.receive().await;
        drop(leader);
        let command = launched.transpose().map_err(|errno| spawn_failure(program, errno))?;
        let command = command.and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        if command.is_none() {
            note!(
                "warning: the process that guards the command died while starting it; the command is killed"
            );
        }
        Ok(Self {
            tree: ProcessTree { root: reaper, shared_root: false, group, command },
            reaper: Some(reaper),
            channel: Some(channel),
            has_other_children,
            observed: VecDeque::new(),
            killing: command.is_none().then_some(ProcessScope::All),
        })
    }

    /// The process group that the command was started in.
    pub(super) fn group(&self) -> Pid {
        self.tree.group
    }

    pub(super) fn signal(&mut self, signal: Signal, scope: ProcessScope) {
        self.reap();
        if signal == Signal::KILL {
            self.killing = Some(scope);
        }
        if !self.tree.signal(signal, scope) {
            note!("the command cannot be sent signal {}: {}", signal.as_raw(), Errno::PERM);
        }
    }

    /// Moves the time at which the reaper kills the job.
    pub(super) fn kill_at(&self, at: Timestamp) {
        if let Some(channel) = &self.channel {
            channel.send(&Instruction::KillAt(at.as_micros()));
        }
    }

    /// The next event. [`Event::Gone`] refers to the processes in `reach`. Cancel safe.
    pub(super) async fn next(&mut self, scope: ProcessScope) -> Event {
        let event = loop {
            let polling = self.channel.is_none() || self.killing.is_some() || scope == ProcessScope::Session;
            let connected = self.channel.is_some();
            tokio::select! {
                biased;
                event = async { self.channel.as_mut()?.receive().await }, if connected => match event {
                    Some(event) => break event,
                    None => self.channel = None,
                },
                () = tokio::time::sleep(POLL_INTERVAL), if polling => if let Some(event) = self.poll(scope) {
                    break event;
                },
            }
        };
        if matches!(event, Event::Ended(_)) {
            self.tree.command = None;
        }
        event
    }

    fn poll(&mut self, scope: ProcessScope) -> Option<Event> {
        self.reap();
        if let Some(scope) = self.killing {
            self.tree.signal(Signal::KILL, scope);
        }
        let unreported = self.reaper.is_none() && self.channel.is_none();
        let gone = (unreported && self.tree.is_empty())
            || (scope == ProcessScope::Session && self.tree.has_only_daemons());
        self.observed.pop_front().or(gone.then_some(Event::Gone))
    }

    /// Collects the dead children of this process, and resumes the reaper if it was suspended.
    pub(super) fn reap(&mut self) {
        while let Ok(Some((child, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            if Some(child) == self.tree.command {
                self.observed.push_back(reaper::event_of(status));
            } else if Some(child) == self.reaper && status.stopped() {
                let _ = kill_process(child, Signal::CONT);
            } else if Some(child) == self.reaper {
                self.reaper = None;
                self.tree = ProcessTree { root: getpid(), shared_root: self.has_other_children, ..self.tree };
            }
        }
    }

    /// Names the remaining processes for a message, if any can be listed.
    pub(super) fn describe(&self, scope: ProcessScope) -> Option<String> {
        const MAX_SHOWN: usize = 5;
        let processes = self.tree.processes(scope);
        let shown = processes.iter().take(MAX_SHOWN);
        let mut names: Vec<_> =
            shown.map(|process| format!("{:?} (pid {})", process.name, process.id)).collect();
        if processes.len() > MAX_SHOWN {
            names.push(format!("and {} more", processes.len() - MAX_SHOWN));
        }
        (!names.is_empty()).then(|| names.join(", "))
    }

    /// Lets the reaper exit without killing anything.
    pub(super) fn stop_reaper(self) {
        if let Some((reaper, channel)) = self.reaper.zip(self.channel) {
            channel.send(&Instruction::Exit);
            drop(channel);
            let _ = kill_process(reaper, Signal::CONT);
            // Waiting also passes the job's CPU time on to callers such as `time`.
            let _ = waitpid(Some(reaper), WaitOptions::UNTRACED);
        }
    }
}

/// Holds a new process group open until the command has joined it. The command must not lead the group
/// itself: `setsid(2)` would fail in it, and `setsid(1)` would detach and lose the exit status.
struct GroupLeader(Child);

impl GroupLeader {
    fn start() -> io::Result<Self> {
        reaper::command(reaper::GROUP_LEADER)?.stdin(Stdio::piped()).spawn().map(Self)
    }
}

impl Drop for GroupLeader {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The command inherits its environment and standard streams from the reaper.
fn start_reaper(launch: &Launch, state: &LeaseState) -> io::Result<(Pid, Channel)> {
    let (ours, theirs) = UnixStream::pair()?;
    fcntl_setfd(&theirs, FdFlags::empty())?;
    let mut command = reaper::command(&theirs.as_raw_fd().to_string())?;
    state.set_variables(command.env_remove(METRICS_VARIABLE));
    let reaper = Pid::from_child(&command.spawn()?);
    drop(theirs);
    // Write before the socket becomes non-blocking, because a long command line exceeds its buffer.
    channel::write(&ours, launch)?;
    Ok((reaper, Channel::new(ours)?))
}

fn reaper_failure(error: io::Error) -> Failure {
    Failure::new(Exit::Internal, format!("the process that guards the command cannot be started: {error}"))
}

pub(super) fn spawn_failure(program: &OsStr, errno: i32) -> Failure {
    let error = Errno::from_raw_os_error(errno);
    let what = format!("{program:?} cannot be started: {error}");
    match error {
        Errno::TIMEDOUT => Failure::new(Exit::Lost, "the lock expired before the command was started")
            .next("use a longer --ttl"),
        Errno::NOENT => Failure::new(Exit::CommandNotFound, what)
            .next("check its name, PATH and the #! line of a script; for a shell command use -c '..'"),
        _ => Failure::new(Exit::NotExecutable, what).next("it must be an executable file (chmod +x)"),
    }
}
