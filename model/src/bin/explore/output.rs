//! Output and exit statuses that the subcommands share.

use std::process::ExitCode;

/// The exit status for invalid arguments.
pub(crate) const USAGE_ERROR: u8 = 2;
/// The exit status of a question with a violation.
pub(crate) const VIOLATION: u8 = 3;

/// Prints a line. Exits successfully if stdout cannot be written, as after a closed pipe.
pub(crate) fn print_line(text: &str) {
    use std::io::Write;
    if writeln!(std::io::stdout(), "{text}").is_err() {
        std::process::exit(0);
    }
}

pub(crate) fn print_json(document: &impl serde::Serialize) -> ExitCode {
    match serde_json::to_string_pretty(document) {
        Ok(text) => print_line(&text),
        Err(error) => {
            eprintln!("explore: {error}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

pub(crate) fn report_error(error: &dyn std::error::Error) -> ExitCode {
    eprintln!("explore: {error}");
    ExitCode::FAILURE
}
