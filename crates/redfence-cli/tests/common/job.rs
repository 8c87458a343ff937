//! `redfence run` processes.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::servers::Servers;
use crate::support::{KillOnDrop, SHORT_DEADLINE, wait_until};

/// A `redfence run` process and its stdout.
pub(crate) struct Job {
    pub(crate) process: KillOnDrop,
    output: BufReader<std::process::ChildStdout>,
}

impl Job {
    /// The script must print a line when it is ready.
    pub(crate) fn start(nodes: &Servers, options: &[&str], script: &str) -> (Self, String) {
        let mut command = nodes.command(&["run", "r"]);
        command.args(options).args(["--", "sh", "-c", script]);
        let mut job = Self::spawn(command);
        let ready = job.line();
        (job, ready)
    }

    pub(crate) fn spawn(mut command: Command) -> Self {
        command.env("RUST_LOG", "off").stdout(Stdio::piped());
        let mut process = KillOnDrop::spawn(&mut command).expect("the binary starts");
        let output = BufReader::new(process.child().stdout.take().expect("stdout is piped"));
        Self { process, output }
    }

    #[track_caller]
    pub(crate) fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("output is text");
        assert!(line.ends_with('\n'), "it ended with {:?} before it said anything", self.wait_for_exit());
        line.trim_end().to_owned()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(pid(&self.process.id().to_string()), signal).expect("it runs");
    }

    /// Waits for `redfence` to exit, and returns its exit code.
    #[track_caller]
    pub(crate) fn wait_for_exit(&mut self) -> Option<i32> {
        wait_until(SHORT_DEADLINE, || self.process.has_ended());
        self.process.child().wait().expect("it has ended").code()
    }
}

pub(crate) fn pid(text: &str) -> Pid {
    Pid::from_raw(text.trim().parse().expect("a process number")).expect("a process number")
}

/// Whether the process exists and is not a zombie.
pub(crate) fn is_running(pid: &str) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit(')').next().is_some_and(|rest| !rest.is_empty() && !rest.trim_start().starts_with(['Z', 'X']))
}
