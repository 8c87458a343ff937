//! Unwritable output: a lock whose handle cannot be printed is released, and no command panics.

use crate::servers::Servers;
use crate::support::{DEADLINE, wait_until};
use crate::{CommandOutput, finish, program};

/// Runs a shell command line, in which `$R` is the binary.
fn shell(nodes: &Servers, line: &str) -> CommandOutput {
    let mut shell = program("sh", &[]);
    shell.args(["-c", line]).env("REDFENCE_NODES", nodes.urls()).env("R", env!("CARGO_BIN_EXE_redfence"));
    finish(shell)
}

fn is_free(nodes: &Servers, lock: &str) -> bool {
    (0..3).all(|node| nodes.query::<Option<String>>(node, &["GET", lock]).is_none())
}

#[test]
fn a_lock_is_released_if_its_handle_cannot_be_printed() {
    let nodes = Servers::start(3);
    for (case, line) in [
        ("a full disk", "exec $R acquire r --ttl 60s > /dev/full"),
        ("no stdout", "exec $R acquire r --ttl 60s >&-"),
        // `yes` exits only after the reader has closed the pipe.
        ("no reader", "{ yes; $R acquire r --ttl 60s; echo $? >&2; } | true"),
    ] {
        let output = shell(&nodes, line);
        let code = if case == "no reader" { output.stderr.trim().lines().last() } else { None };
        assert_eq!(code.map_or(output.code, |code| code.parse().unwrap()), 74, "{case}: {output:?}");
        assert!(output.stderr.contains("nothing is held"), "{case}: {output:?}");
        assert!(is_free(&nodes, "r"), "{case}");
    }
}

#[test]
fn a_result_that_cannot_be_written_is_a_failure_of_every_command() {
    let nodes = Servers::start(3);
    for command in
        ["status r", "list", "join", "doctor --watch 10ms", "man", "completions bash", "simulate --ops 1"]
    {
        let output = shell(&nodes, &format!("exec $R {command} > /dev/full"));
        assert_eq!(output.code, 74, "{command}: {output:?}");
        assert!(output.stderr.contains("cannot be written"), "{command}: {output:?}");
    }
}

/// Python's `subprocess.DEVNULL` opens the device in this way.
#[test]
fn output_may_be_discarded_to_a_read_write_null_device() {
    let nodes = Servers::start(3);
    for command in ["join", "ready", "status r --json", "list"] {
        shell(&nodes, &format!("exec $R {command} 1<> /dev/null")).expect(0);
    }
}

#[test]
fn a_reader_that_goes_away_makes_no_command_panic() {
    let nodes = Servers::start(3);
    for command in [
        "acquire r",
        "acquire r --nowait",
        "status r",
        "list",
        "doctor --watch 10ms",
        "join",
        "run other -- true",
        "simulate --ops 20",
        "man",
        "--help",
        "acquire ''",
    ] {
        // The most verbose logging, into a pipe that closes after one line.
        let line = format!("export RUST_LOG=trace; {{ $R {command}; echo $? > \"$CODE\"; }} 2>&1 | head -1");
        let folder = tempfile::tempdir().expect("a folder");
        let code = folder.path().join("code");
        let mut shell = program("sh", &[]);
        shell.args(["-c", &line]).env("REDFENCE_NODES", nodes.urls()).env("CODE", &code);
        finish({
            shell.env("R", env!("CARGO_BIN_EXE_redfence"));
            shell
        })
        .expect(0);
        // The shell writes the exit code when the command has ended, which may be after `head`.
        let read = || std::fs::read_to_string(&code).ok().filter(|text| text.ends_with('\n'));
        let code: i32 = wait_until(DEADLINE, read).trim().parse().expect("a number");
        assert!(code != 101 && code < 128, "{command} ended with {code}");
    }
}
