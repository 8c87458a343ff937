//! Runs this test binary as a child process that uses a store and can be killed.

use std::io::{BufRead, BufReader, Lines};
use std::process::{ChildStdout, Command, Stdio};
use std::sync::Arc;

use redfence::memory::{Change, Operation, Store};

use crate::case::{applied, write};
use crate::fixture::{self, Fixture, StoreKind};
use crate::race::increment;
use crate::support::KillOnDrop;

const ROLE_VARIABLE: &str = "REDFENCE_MEMORY_ROLE";
const LOCATION_VARIABLE: &str = "REDFENCE_MEMORY_PLACE";

/// In a child process, runs the role that the environment names and exits. Otherwise returns at once.
pub(crate) fn run_if_child() {
    let Ok(role) = std::env::var(ROLE_VARIABLE) else { return };
    let location = std::env::var(LOCATION_VARIABLE).expect("the test names the place");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let store = fixture::open_location(&location).await;
        match role.split_once(' ') {
            Some(("count", times)) => increment_repeatedly(&*store, times.parse().expect("a number")).await,
            Some(("go-on", from)) => write_sequence(store, from.parse().expect("a number")).await,
            _ => panic!("no such role: {role}"),
        }
    });
    std::process::exit(0);
}

async fn increment_repeatedly(store: &dyn Store, times: u64) {
    for _ in 0..times {
        increment(store, "sum").await;
    }
}

/// Writes consecutive numbers, and prints each once its write is acknowledged.
async fn write_sequence(store: Arc<dyn Store>, from: u64) {
    for number in from.. {
        let value = number.to_string();
        assert_eq!(write(&*store, "k", sequence_write(number, &value)).await, applied(number));
        println!("{number}");
    }
}

/// The write of `number`. It expects the previous version, and uses `number` as its operation ID.
pub(crate) fn sequence_write(number: u64, value: &str) -> Change<'_> {
    Change::set(value.as_bytes()).expecting(number - 1).by(Operation(number.into()))
}

/// Dropping this kills the process.
pub(crate) struct Child {
    process: KillOnDrop,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl Child {
    pub(crate) fn start(role: &str, kind: StoreKind, fixture: &Fixture) -> Self {
        let this = std::env::current_exe().expect("a path");
        let mut command = Command::new(this);
        command
            .env(ROLE_VARIABLE, role)
            .env(LOCATION_VARIABLE, fixture.location(kind))
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        let mut process = KillOnDrop::spawn(&mut command).expect("it starts");
        let stdout = BufReader::new(process.child().stdout.take().expect("piped")).lines();
        Self { process, stdout }
    }

    pub(crate) fn next_number(&mut self) -> u64 {
        let line = self.stdout.next().expect("it goes on").expect("text");
        line.parse().expect("a number")
    }

    /// Waits for a successful exit. The test runner's timeout limits the wait.
    pub(crate) fn assert_success(mut self) {
        let status = self.process.child().wait().expect("it ends");
        assert!(status.success(), "{status}");
    }

    /// Sends SIGKILL, and returns the last unread number that the process printed.
    pub(crate) fn kill(self) -> Option<u64> {
        drop(self.process);
        self.stdout.map_while(Result::ok).last().and_then(|line| line.parse().ok())
    }
}
