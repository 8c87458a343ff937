//! The parent process of the command. It kills the job if the supervisor dies or misses a deadline.
//!
//! As a child subreaper it remains an ancestor of every process that the command starts, and it has no
//! other children. It has a process group of its own, so a signal to the group of the supervisor or of the
//! command does not reach it.

use std::io;
use std::os::fd::{FromRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use redfence::lock::clock::{Clock, SystemClock};
use redfence_proto::Timestamp;
use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, setpriority_process, wait};

use super::alarm;
use super::channel::{Channel, Event, Instruction, Launch, LaunchResult};
use super::signals::Signals;
use super::tree::{self, ProcessScope, ProcessTree};
use crate::exit::Exit;

/// The first argument of the helper processes. It is not a documented subcommand.
const SUBCOMMAND: &str = "reaper";

/// The second argument of a process that only leads a process group until its stdin ends.
pub(super) const GROUP_LEADER: &str = "group-leader";

/// The interval between two rounds of SIGKILL doubles until it reaches [`MAX_KILL_INTERVAL`].
const MIN_KILL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_KILL_INTERVAL: Duration = Duration::from_millis(250);

/// Signals that are passed to the supervisor. SIGINT is not: sent to both, it would count as two Ctrl-C.
const RELAYED: [Signal; 5] = [Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// A helper process in a new process group. `role` is [`GROUP_LEADER`] or the reaper's socket descriptor.
pub(super) fn command(role: &str) -> io::Result<Command> {
    // This link leads to the running executable even after an upgrade has replaced or deleted its file.
    let running = PathBuf::from("/proc/self/exe");
    let mut command = Command::new(if running.exists() { running } else { std::env::current_exe()? });
    command.arg0("redfence").args([SUBCOMMAND, role]).process_group(0);
    Ok(command)
}

/// Runs this process as a helper, if [`command`] started it.
pub(crate) fn main() -> Option<Exit> {
    let mut arguments = std::env::args_os().skip(1);
    arguments.next().filter(|name| name == SUBCOMMAND)?;
    let result = match arguments.next()?.to_str()? {
        GROUP_LEADER => io::copy(&mut io::stdin(), &mut io::sink()).map(drop),
        descriptor => {
            let socket = inherited_socket(descriptor.parse().ok()?)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.and_then(|runtime| runtime.block_on(run(socket)))
        }
    };
    Some(result.map_or(Exit::Internal, |()| Exit::Ok))
}

#[allow(
    unsafe_code,
    reason = "the standard streams are the command's, and no safe API adopts another descriptor"
)]
fn inherited_socket(descriptor: RawFd) -> Option<UnixStream> {
    // SAFETY: `fcntl` accepts any number and tells whether it is open. This process has opened nothing
    // yet, so an open descriptor above the standard streams has no other owner.
    let socket = unsafe {
        let open = descriptor > 2 && nix::libc::fcntl(descriptor, nix::libc::F_GETFD) != -1;
        open.then(|| UnixStream::from_raw_fd(descriptor))?
    };
    fcntl_setfd(&socket, FdFlags::CLOEXEC).ok()?;
    Some(socket)
}

async fn run(socket: UnixStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_name(tree::REAPER_NAME);
    tree::adopt_orphans();
    let signals = Signals::listen()?;
    let mut channel = Channel::new(socket)?;
    let launch: Launch = channel.receive().await.ok_or(io::ErrorKind::UnexpectedEof)?;
    let group = Pid::from_raw(launch.group).ok_or(io::ErrorKind::InvalidData)?;
    let clock = SystemClock::default();
    let launched = match launch.kill_at {
        Some(deadline) if deadline <= clock.now().as_micros() => Err(Errno::TIMEDOUT.raw_os_error()),
        _ => spawn(&launch),
    };
    channel.send(&launched);
    let Ok(command) = launched else { return Ok(()) };
    // On a busy machine this process must run before those that it kills. Only root may ask for that, and
    // only now, or the command would inherit the priority.
    let _ = setpriority_process(None, -20);
    let command = i32::try_from(command).ok().and_then(Pid::from_raw);
    let tree = ProcessTree { root: getpid(), shared_root: false, group, command };
    let reaper = Reaper { channel, tree, signals, clock };
    let dismissed = reaper.monitor(launch.kill_at.map(Timestamp::from_micros)).await;
    if !dismissed && let Some(directory) = launch.state_directory {
        std::fs::remove_dir_all(directory)?;
    }
    Ok(())
}

fn spawn(launch: &Launch) -> LaunchResult {
    let spawn = |command: &mut Command| {
        let child = command.args(&launch.arguments).process_group(launch.group).spawn();
        child.map(|child| child.id()).map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::INVAL))
    };
    let launched = match spawn(&mut Command::new(&launch.program)) {
        // As with execvp, an executable without `#!` is a shell script.
        Err(Errno::NOEXEC) => {
            spawn(Command::new("/bin/sh").args(["-c", r#"exec "$0" "$@""#]).arg(&launch.program))
        }
        launched => launched,
    };
    launched.map_err(Errno::raw_os_error)
}

struct Reaper {
    channel: Channel,
    tree: ProcessTree,
    signals: Signals,
    clock: SystemClock,
}

impl Reaper {
    /// Monitors the job. Returns true if the supervisor sent [`Instruction::Exit`], and false if it died.
    async fn monitor(mut self, mut deadline: Option<Timestamp>) -> bool {
        let mut supervised = true;
        let mut killing = false;
        let mut gone = false;
        let mut retry = MIN_KILL_INTERVAL;
        loop {
            if killing && !gone {
                self.tree.signal(Signal::KILL, ProcessScope::All);
            }
            let childless = self.reap();
            if !gone && childless && self.tree.is_empty() {
                gone = true;
                self.channel.send(&Event::Gone);
            }
            if !supervised && (gone || !killing) {
                return false;
            }
            let expiry = async {
                alarm::until(&self.clock, deadline?).await;
                Some(())
            };
            tokio::select! {
                biased;
                instruction = self.channel.receive(), if supervised => match instruction {
                    Some(Instruction::KillAt(at)) => deadline = deadline.and(Some(Timestamp::from_micros(at))),
                    Some(Instruction::Exit) => return true,
                    None => {
                        supervised = false;
                        killing = deadline.is_some();
                    }
                },
                Some(()) = expiry, if !killing && !gone => {
                    killing = true;
                    self.channel.send(&Event::Expired);
                }
                signal = self.signals.next() => if RELAYED.contains(&signal) {
                    self.channel.send(&Event::Signalled(signal.as_raw()));
                },
                // Where orphans cannot be adopted, no SIGCHLD announces their end.
                () = tokio::time::sleep(retry), if !gone && (killing || childless) => {
                    retry = MAX_KILL_INTERVAL.min(retry * 2);
                }
            }
        }
    }

    /// Collects dead children and reports on the command. Returns true if no child is left.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                Ok(Some((child, status))) if Some(child) == self.tree.command => {
                    if !status.stopped() {
                        self.tree.command = None;
                    }
                    self.channel.send(&event_of(status));
                }
                Ok(Some(_)) => {}
                Ok(None) => return false,
                Err(error) => return error == Errno::CHILD,
            }
        }
    }
}

/// Converts the command's wait status to an event.
pub(super) fn event_of(status: WaitStatus) -> Event {
    status.stopping_signal().map_or(Event::Ended(status.as_raw()), Event::Stopped)
}
