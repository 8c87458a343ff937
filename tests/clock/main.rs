//! The library's clock counts the time for which the machine was suspended.
//!
//! Linux's boot-time clock counts that time, and its monotonic clock does not. A time namespace advances only the
//! first, as a suspension does. This program reads the library's clock in such namespaces, as a child process.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use redfence::lock::clock::{Clock, SystemClock};
use redfence_testing::{live, require_nothing, run_live};

/// The argument with which this program only prints the time.
const PRINT_TIME: &str = "--print-time";

const SUSPENSION: Duration = Duration::from_hours(24);

fn main() {
    if std::env::args().any(|argument| argument == PRINT_TIME) {
        println!("{}", SystemClock::default().now().as_micros());
        return;
    }
    run_live();
}

#[live(needs = require_nothing, where_possible = require_time_namespaces)]
fn the_system_clock_counts_a_suspension() {
    let before = time_after(Duration::ZERO);
    let resumed = time_after(SUSPENSION);
    let after = time_after(Duration::ZERO);

    let expected = before + SUSPENSION..=after + SUSPENSION;
    assert!(expected.contains(&resumed), "the clock shows {resumed:?}, and not {expected:?}");
}

fn require_time_namespaces() -> Result<(), String> {
    match run_after(SUSPENSION, Path::new("true")) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("no time namespaces here: {error}")),
    }
}

/// What the library's clock shows if the machine has been suspended for this long.
fn time_after(suspension: Duration) -> Duration {
    let this = std::env::current_exe().expect("a path");
    let micros = run_after(suspension, &this).expect("the child reads the clock");
    Duration::from_micros(micros.trim().parse().expect("a number"))
}

/// The output of the program, in a namespace whose boot-time clock is ahead by `suspension`.
fn run_after(suspension: Duration, program: &Path) -> Result<String, String> {
    let mut command = Command::new("unshare");
    // The user namespace makes privileges unnecessary.
    command.args(["--map-root-user", "--time", "--fork", &format!("--boottime={}", suspension.as_secs())]);
    command.arg(program).arg(PRINT_TIME);
    let output = command.output().map_err(|error| format!("unshare cannot be run ({error})"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }
    Ok(String::from_utf8_lossy_owned(output.stdout))
}
