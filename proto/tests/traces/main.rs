//! Text histories of the protocol: one input on each line, with its outputs below it.
//!
//! ```text
//! # Three equal grants: the second one decides, in one round trip.
//! start ttl=10s
//!   send {0,1,2} grant: acquire a1b2c3d4 ttl 10000ms hint 0
//! reply 0 grant vote 1/1
//! reply 1 grant vote 1/1
//!   acquired token 1 until 9898.000ms
//! ```
//!
//! A history begins with `#` and its title. Unindented lines are input commands, which `testdata/README.md`
//! lists. Indented lines are the exact output. Files named `queue-..` test queued acquisitions, and all
//! others sessions. `REDFENCE_UPDATE=1 cargo test --test traces` regenerates the output; review the
//! difference before you commit it.

#[path = "../../src/rejoin/tests/pump.rs"]
mod pump;
mod queue;
mod world;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use redfence_proto as proto;

use queue::QueueWorld;
use world::{Lines, World};

const UPDATE_VARIABLE: &str = "REDFENCE_UPDATE";

#[test]
fn every_history_produces_its_recorded_output() {
    let update = env::var_os(UPDATE_VARIABLE).is_some_and(|value| value == "1");
    let files = histories().unwrap();
    assert!(!files.is_empty(), "no histories under tests/testdata");
    let mut wrong = String::new();
    for path in files {
        let written = fs::read_to_string(&path).unwrap();
        let actual = replay(&path, &written);
        if update && actual != written {
            fs::write(&path, actual).unwrap();
        } else if actual != written {
            let _ = writeln!(wrong, "{}{}", path.display(), first_difference(&written, &actual));
        }
    }
    assert!(wrong.is_empty(), "{wrong}\n{UPDATE_VARIABLE}=1 cargo test --test traces writes them anew");
}

#[test]
fn a_difference_is_found_and_an_invalid_line_is_rejected() {
    let history = "# T.\nstart ttl=10s\n  send nothing\n";
    let actual = replay(Path::new("here"), history);
    assert!(actual.ends_with("  send {0,1,2} grant: acquire a1b2c3d4 ttl 10000ms hint 0\n"), "{actual}");
    assert!(first_difference(history, &actual).contains(":3:"));
    for nonsense in ["reply 0 grant perhaps", "reply 0 grant vote 1", "start ttl=10", "start tll=10s", "sing"]
    {
        assert!(World::default().execute_line(nonsense).is_err(), "`{nonsense}` was understood");
    }
}

fn histories() -> io::Result<Vec<PathBuf>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/testdata");
    let entries = fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()?;
    let paths = entries.iter().map(fs::DirEntry::path);
    let mut files: Vec<_> = paths.filter(|path| path.extension().is_some_and(|end| end == "txt")).collect();
    files.sort();
    Ok(files)
}

/// Executes the commands of one history.
enum Interpreter {
    Nodes(Box<World>),
    Queue(Box<QueueWorld>),
}

impl Interpreter {
    fn of(path: &Path) -> Self {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.starts_with("queue-") { Self::Queue(Box::default()) } else { Self::Nodes(Box::default()) }
    }

    fn execute_line(&mut self, line: &str) -> Lines {
        match self {
            Self::Nodes(world) => world.execute_line(line),
            Self::Queue(world) => world.execute_line(line),
        }
    }
}

/// Executes a file's input lines, and returns them with their actual output.
fn replay(path: &Path, written: &str) -> String {
    let mut world = Interpreter::of(path);
    let mut actual = String::new();
    for (number, line) in written.lines().enumerate() {
        if line.starts_with("  ") {
            continue;
        }
        let _ = writeln!(actual, "{line}");
        if line.starts_with('#') {
            world = Interpreter::of(path);
            continue;
        }
        if line.is_empty() {
            continue;
        }
        let outputs = world.execute_line(line);
        let outputs = outputs
            .unwrap_or_else(|why| panic!("{}:{}: {why}; so far\n{actual}", path.display(), number + 1));
        for output in outputs {
            let _ = writeln!(actual, "  {output}");
        }
    }
    actual
}

fn first_difference(written: &str, actual: &str) -> String {
    let (mut written, mut actual) = (written.lines(), actual.lines());
    let mut number = 0;
    loop {
        number += 1;
        match (written.next(), actual.next()) {
            (None, None) => return String::from(": the line ends differ"),
            (old, new) if old == new => {}
            (old, new) => {
                let show = |line: Option<&str>| line.unwrap_or("(the end)").to_owned();
                return format!(":{number}:\n  written: {}\n  actual:  {}", show(old), show(new));
            }
        }
    }
}
