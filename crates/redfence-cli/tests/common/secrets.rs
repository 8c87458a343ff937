//! A marker that stands for a secret, and a search of the output for it.

use std::process::Command;

use super::{CommandOutput, command, finish};

pub(crate) const MARKER: &str = "hunter2";

/// Also looks for the `Debug` form of the marker's bytes.
#[track_caller]
pub(crate) fn assert_hidden(output: &str) {
    let bytes = format!("{:?}", MARKER.as_bytes());
    let leaks = |line: &&str| line.contains(MARKER) || line.contains(bytes.trim_matches(['[', ']']));
    assert_eq!(output.lines().find(leaks), None);
}

pub(crate) fn run_checking_for_leaks(mut command: Command) -> CommandOutput {
    command.env("RUST_LOG", "trace");
    println!("{command:?}");
    let result = finish(command);
    assert_hidden(&result.stdout);
    assert_hidden(&result.stderr);
    result
}

pub(crate) fn command_from_line(line: &str) -> Command {
    command(&line.split(' ').collect::<Vec<_>>())
}
