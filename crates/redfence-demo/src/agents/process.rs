//! One agent's process, from the side of its supervisor.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;

use super::error::AgentsError;
use super::message::{Message, Tally};
use super::report::AgentReport;

/// What an agent process sends.
#[derive(Debug)]
pub(super) enum ProcessEvent {
    Message(Message),
    /// Its stdout is closed: the process has ended, or is about to.
    Closed,
}

/// Sends events to the supervisor, each with the index of its process.
pub(super) type EventSender = mpsc::UnboundedSender<(usize, ProcessEvent)>;

/// A child process. It is killed on drop, and exits when its stdin closes because the supervisor has ended.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) name: String,
    pub(super) tally: Tally,
    pub(super) killed: bool,
    pub(super) frozen: bool,
    pub(super) ended: bool,
    child: Child,
    /// Carries permissions to write. Closing it asks the process to end.
    stdin: Option<ChildStdin>,
}

impl Process {
    /// Starts the process. Its events carry `index`.
    pub(super) fn start(
        mut command: Command,
        name: &str,
        index: usize,
        sender: EventSender,
    ) -> Result<Self, AgentsError> {
        // Ctrl-C in a terminal must reach the supervisor only, which then ends its agents. If a
        // frozen agent loses its supervisor, the system wakes and ends it: its group is an orphan
        // with a stopped member (POSIX, `_exit`).
        #[cfg(unix)]
        command.process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let failed = |source| failure(name, "started", source);
        let mut child = command.spawn().map_err(failed)?;
        let closed = || failed(io::ErrorKind::BrokenPipe.into());
        let stdin = child.stdin.take();
        let stdout = child.stdout.take().ok_or_else(closed)?;
        tokio::spawn(async move {
            let mut lines = BufReader::new(stdout).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                match serde_json::from_str(&line) {
                    Ok(message) => drop(sender.send((index, ProcessEvent::Message(message)))),
                    // A killed process may leave half a line.
                    Err(error) => tracing::debug!(%error, line, "not a message"),
                }
            }
            let _ = sender.send((index, ProcessEvent::Closed));
        });
        let name = name.to_owned();
        Ok(Self { name, tally: Tally::default(), killed: false, frozen: false, ended: false, child, stdin })
    }

    /// Permits one write.
    pub(super) async fn allow_write(&mut self) {
        if let Some(stdin) = &mut self.stdin {
            // If the process has ended, the write fails; the supervisor learns it from `Closed`.
            let _ = stdin.write_all(b"write\n").await;
        }
    }

    /// Sends SIGKILL.
    pub(super) fn kill(&mut self) -> Result<(), AgentsError> {
        self.child.start_kill().map_err(|source| failure(&self.name, "killed", source))
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    pub(super) async fn freeze(&self) -> Result<(), AgentsError> {
        let stopped = async {
            signal::stop(self.id()?)?;
            while !signal::is_stopped(self.id()?)? {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            Ok(())
        };
        let stopped = tokio::time::timeout(Duration::from_secs(10), stopped).await;
        let stopped = stopped.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        stopped.map_err(|source| failure(&self.name, "frozen", source))
    }

    /// Sends SIGCONT.
    pub(super) fn thaw(&self) -> Result<(), AgentsError> {
        let thawed = self.id().and_then(signal::resume);
        thawed.map_err(|source| failure(&self.name, "thawed", source))
    }

    /// Asks the process to release what it holds and to end.
    pub(super) fn terminate(&mut self) {
        self.stdin = None;
    }

    /// Waits until the process ends. A failure is an error, unless this value has killed it.
    pub(super) async fn wait(&mut self) -> Result<(), AgentsError> {
        let status = self.child.wait().await.map_err(|source| failure(&self.name, "waited for", source))?;
        self.ended = true;
        match status.success() || self.killed {
            true => Ok(()),
            false => Err(AgentsError::Exited { name: self.name.clone(), status }),
        }
    }

    pub(super) fn report(&self) -> AgentReport {
        AgentReport { name: self.name.clone(), tally: self.tally, killed: self.killed, frozen: self.frozen }
    }

    /// The process ID. It is available until `wait` returns, and cannot be reused before then.
    fn id(&self) -> io::Result<u32> {
        self.child.id().ok_or_else(|| io::Error::other("the process has ended"))
    }
}

fn failure(name: &str, what: &'static str, source: io::Error) -> AgentsError {
    AgentsError::Process { name: name.to_owned(), what, source }
}

#[cfg(unix)]
mod signal {
    use std::io;

    use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

    pub(super) fn stop(id: u32) -> io::Result<()> {
        Ok(kill_process(pid(id)?, Signal::STOP)?)
    }

    pub(super) fn resume(id: u32) -> io::Result<()> {
        Ok(kill_process(pid(id)?, Signal::CONT)?)
    }

    /// Reads the status without consuming it, so that `wait` still sees it.
    pub(super) fn is_stopped(id: u32) -> io::Result<bool> {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        Ok(waitid(WaitId::Pid(pid(id)?), options)?.is_some_and(|status| status.stopped()))
    }

    fn pid(id: u32) -> io::Result<Pid> {
        let number = i32::try_from(id).ok().and_then(Pid::from_raw);
        number.ok_or_else(|| io::Error::other("not a process ID"))
    }
}

#[cfg(not(unix))]
mod signal {
    use std::io;

    pub(super) fn stop(_: u32) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn resume(_: u32) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn is_stopped(_: u32) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
