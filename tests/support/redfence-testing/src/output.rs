//! Results that a test shows even when it passes.

use std::io::Write;

/// Prints a line to stderr. The test runner captures `eprintln!`, but not the handle.
pub fn print_uncaptured(line: &str) {
    // One write, so that other tests' output cannot land within the line.
    let _ = std::io::stderr().write_all(format!("{line}\n").as_bytes());
}
