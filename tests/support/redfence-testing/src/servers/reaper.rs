//! Stops the servers of a test process whose destructors never run, because it is killed, aborts or calls
//! `process::exit`.
//!
//! `PR_SET_PDEATHSIG` does not work here: it fires when the *thread* that started the child ends, and servers
//! can outlive that thread. Instead, a shell reads process IDs and folders from a pipe that only this process
//! writes to. At EOF it kills the processes that are still listed, and removes the folders.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{LazyLock, Mutex, PoisonError};

use rustix::process::{Pid, Signal, kill_process};

use crate::waiting::{DEADLINE, wait_until};

const SCRIPT: &str = r#"
trap '' INT TERM HUP
pids= folders=
while read -r sign what; do
    case $sign in
        +) pids="$pids $what" ;;
        -) left=
           for pid in $pids; do [ "$pid" = "$what" ] || left="$left $pid"; done
           pids=$left ;;
        folder) folders="$folders$what
" ;;
    esac
done
for pid in $pids; do kill -9 "$pid"; done
printf %s "$folders" | while read -r folder; do rm -rf "$folder"; done
"#;

struct Reaper {
    stdin: ChildStdin,
    _shell: Child,
}

static REAPER: LazyLock<Mutex<Reaper>> = LazyLock::new(|| {
    // A separate process group, so that Ctrl-C does not kill the reaper before it has cleaned up.
    let mut shell = Command::new("sh")
        .args(["-c", SCRIPT])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .expect("sh starts");
    let stdin = shell.stdin.take().expect("stdin is piped");
    Mutex::new(Reaper { stdin, _shell: shell })
});

/// A child that does not outlive this process. Dropping it kills and reaps it, also when it is
/// stopped.
#[derive(Debug)]
pub struct KillOnDrop(Child);

impl KillOnDrop {
    pub fn spawn(command: &mut Command) -> std::io::Result<Self> {
        notify_reaper("", ""); // Starts the reaper before the first child.
        let child = command.process_group(0).spawn()?;
        notify_reaper("+", &child.id().to_string());
        Ok(Self(child))
    }

    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Whether the child has ended by itself.
    pub fn has_ended(&mut self) -> bool {
        !matches!(self.0.try_wait(), Ok(None))
    }

    /// Sends SIGSTOP, and waits until every thread has stopped.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        wait_until(DEADLINE, || self.is_frozen());
    }

    /// Resumes the process (SIGCONT).
    pub fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    /// Whether every thread has stopped. Threads keep running for a moment after SIGSTOP is sent.
    pub fn is_frozen(&self) -> bool {
        let Ok(threads) = std::fs::read_dir(format!("/proc/{}/task", self.id())) else {
            return true; // Without procfs, the state cannot be checked.
        };
        threads
            .filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("stat")).ok())
            .all(|stat| stat.rsplit(')').next().is_some_and(|rest| rest.trim_start().starts_with(['T', 't'])))
    }

    fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.id()).ok().and_then(Pid::from_raw).expect("a pid");
        kill_process(pid, signal).expect("our own child can be signalled");
    }

    pub fn child(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let pid = self.0.id();
        let _ = self.0.kill();
        let _ = self.0.wait();
        notify_reaper("-", &pid.to_string());
    }
}

/// Registers a folder for removal after this process ends, even if it is killed.
pub fn remove_at_the_end(folder: &Path) {
    notify_reaper("folder", &folder.display().to_string());
}

fn notify_reaper(command: &str, argument: &str) {
    let mut reaper = REAPER.lock().unwrap_or_else(PoisonError::into_inner);
    writeln!(reaper.stdin, "{command} {argument}").expect("the reaper reads");
}
