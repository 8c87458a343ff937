//! Runs the test binary as a child process: a lock client that a test can kill, freeze and query.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};

use redfence::LockGuard;

use super::KillOnDrop;

/// A child process that runs the test binary. Dropping it kills the process.
pub struct ChildProcess {
    process: KillOnDrop,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl ChildProcess {
    /// Starts the child. The variables in `environment` select its role.
    pub fn start(environment: &[(&str, &str)]) -> Self {
        let mut command = Command::new(std::env::current_exe().expect("a path"));
        command.envs(environment.iter().copied()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = KillOnDrop::spawn(&mut command).expect("it starts");
        let stdin = process.child().stdin.take().expect("piped");
        let stdout = BufReader::new(process.child().stdout.take().expect("piped")).lines();
        Self { process, stdin, stdout }
    }

    /// Called in the child: prints `holds` or `lost` for each line of stdin. It never awaits, so the reply
    /// does not depend on a background task having run.
    pub fn answer_for(guard: &LockGuard) {
        for line in std::io::stdin().lines() {
            line.expect("a line");
            println!("{}", if guard.is_held() { "holds" } else { "lost" });
        }
    }

    /// Asks the child whether it holds its lock. Returns `holds` or `lost`.
    pub fn believes(&mut self) -> String {
        self.ask_while_frozen();
        self.next_line()
    }

    /// Sends the query without waiting for the reply. A frozen child reads it as soon as it resumes.
    pub fn ask_while_frozen(&mut self) {
        writeln!(self.stdin, "well?").expect("the pipe is open");
    }

    pub fn next_line(&mut self) -> String {
        self.stdout.next().expect("it answers").expect("text")
    }

    pub fn freeze(&self) {
        self.process.freeze();
    }

    pub fn thaw(&self) {
        self.process.thaw();
    }
}
