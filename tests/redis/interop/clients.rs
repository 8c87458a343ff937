//! Other Redlock clients, each run as a process that reports in JSON lines.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use serde_json::Value;

use crate::interop::support::{Cluster, DEADLINE, KillOnDrop, Variant, require_program, require_redis};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Client {
    RedlockPy,
    NodeRedlock4,
    NodeRedlock5,
}

impl Variant for Client {
    fn test_name(self, _: &str, function: &str) -> String {
        let client = match self {
            Self::RedlockPy => "redlock_py",
            Self::NodeRedlock4 => "node_redlock_4",
            Self::NodeRedlock5 => "node_redlock_5",
        };
        format!("interop::{client}::{function}")
    }

    /// Checks that this client and a Redis server are installed.
    fn require(self) -> Result<(), String> {
        require_redis()?;
        if self != Self::RedlockPy {
            require_program("node")?;
        }
        let (name, marker) = match self {
            Self::RedlockPy => ("redlock-py", install_path("venv/bin/python")),
            Self::NodeRedlock4 => ("node-redlock 4", install_path("node/node_modules/redlock-4")),
            Self::NodeRedlock5 => ("node-redlock 5", install_path("node/node_modules/redlock")),
        };
        if marker.exists() {
            return Ok(());
        }
        Err(format!("{name} is not installed ({} is missing): run scripts/test all once", marker.display()))
    }
}

impl Client {
    pub(crate) const ALL: [Self; 3] = [Self::RedlockPy, Self::NodeRedlock4, Self::NodeRedlock5];

    pub(crate) fn require_all() -> Result<(), String> {
        Self::ALL.into_iter().try_for_each(Self::require)
    }

    /// Makes one attempt. On success, the process holds the lock until [`ForeignLock::release`].
    pub(crate) fn try_acquire(self, nodes: &Cluster, lock_name: &str, ttl: Duration) -> Option<ForeignLock> {
        self.try_acquire_at(&nodes.urls(), lock_name, ttl)
    }

    /// Like [`Self::try_acquire`], on the nodes at `urls`.
    pub(crate) fn try_acquire_at(
        self,
        urls: &[String],
        lock_name: &str,
        ttl: Duration,
    ) -> Option<ForeignLock> {
        let ttl = ttl.as_millis().to_string();
        ForeignLock::try_acquire(
            &mut self.command(urls, &["acquire", "--resource", lock_name, "--ttl", &ttl]),
        )
    }

    /// Makes a new process release the lock with the owner value `value`, and returns its reply.
    pub(crate) fn release(self, nodes: &Cluster, lock_name: &str, value: &str) -> Value {
        let arguments = ["release", "--resource", lock_name, "--value", value];
        ClientProcess::start(&mut self.command(&nodes.urls(), &arguments)).read_reply()
    }

    fn command(self, urls: &[String], arguments: &[&str]) -> Command {
        let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("redis/interop");
        let mut command = match self {
            Self::RedlockPy => {
                let mut command = Command::new(install_path("venv/bin/python"));
                command.arg(scripts.join("redlock_py.py"));
                command
            }
            Self::NodeRedlock4 | Self::NodeRedlock5 => {
                let mut command = Command::new("node");
                command
                    .arg(scripts.join("node_redlock.mjs"))
                    .env("REDFENCE_INTEROP_NODE", install_path("node"));
                command
            }
        };
        command.args(arguments).args(["--nodes", &urls.join(",")]);
        if let Some(version) = self.version() {
            command.args(["--version", version]);
        }
        command
    }

    fn version(self) -> Option<&'static str> {
        match self {
            Self::RedlockPy => None,
            Self::NodeRedlock4 => Some("4"),
            Self::NodeRedlock5 => Some("5"),
        }
    }
}

/// A lock that another client holds. Dropping it kills that client without a release.
pub(crate) struct ForeignLock {
    process: ClientProcess,
    pub(crate) value: String,
}

impl ForeignLock {
    /// Runs a client that makes one attempt.
    pub(super) fn try_acquire(command: &mut Command) -> Option<Self> {
        let mut process = ClientProcess::start(command);
        let reply = process.read_reply();
        match reply["event"].as_str() {
            Some("acquired") => {
                let value = reply["value"].as_str().expect("a value").to_owned();
                Some(Self { process, value })
            }
            Some("refused") => None,
            _ => panic!("{command:?} says {reply}"),
        }
    }

    pub(crate) fn release(mut self) {
        self.process.send_command("release");
        let reply = self.process.read_reply();
        assert_eq!(reply["event"], "released", "{reply}");
    }
}

struct ClientProcess {
    process: KillOnDrop,
    stdin: ChildStdin,
    lines: Receiver<String>,
}

impl ClientProcess {
    fn start(command: &mut Command) -> Self {
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = KillOnDrop::spawn(command).unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let stdin = process.child().stdin.take().expect("stdin is piped");
        let output = BufReader::new(process.child().stdout.take().expect("stdout is piped"));
        let (sender, lines) = channel();
        // A pipe cannot be read with a timeout, but a channel can. The thread ends at EOF.
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { process, stdin, lines }
    }

    fn send_command(&mut self, line: &str) {
        writeln!(self.stdin, "{line}").expect("the client reads its orders");
    }

    fn read_reply(&mut self) -> Value {
        let line = self.lines.recv_timeout(DEADLINE);
        let line = line.unwrap_or_else(|error| panic!("process {}: {error}", self.process.id()));
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{line}: {error}"))
    }
}

/// Where `scripts/test all` puts the other clients.
pub(super) fn install_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/interop").join(path)
}
