//! Runs `explore serve` in a child process.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};

/// A server that ends with the test.
pub(crate) struct Server {
    child: Child,
    /// Host and port.
    pub(crate) address: String,
    _output: BufReader<ChildStdout>,
}

impl Server {
    /// Starts the server on a free port, with extra arguments.
    pub(crate) fn with(arguments: &[&str]) -> Self {
        Self::of_command("serve", arguments)
    }

    /// The same for any command of `explore` that serves pages.
    pub(crate) fn of_command(command: &str, arguments: &[&str]) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_explore"))
            .args([command, "--port", "0"])
            .args(arguments)
            .stdout(Stdio::piped())
            .spawn()
            .expect("explore runs");
        let mut output = BufReader::new(child.stdout.take().expect("its output"));
        let mut line = String::new();
        output.read_line(&mut line).expect("it says where it listens");
        let address = line.strip_prefix("http://").and_then(|rest| rest.split('/').next());
        let address = address.expect("an address").to_owned();
        Self { child, address, _output: output }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
