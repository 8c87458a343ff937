//! How results are printed.

use std::io::{ErrorKind, IsTerminal, Write};
use std::sync::OnceLock;
use std::time::Duration;

use comfy_table::{ContentArrangement, Table, presets};
use redfence::lock::clock::{Clock, SystemClock};
use serde::Serialize;

use crate::exit::Exit;
use crate::failure::Failure;

/// The first error in writing to stdout.
static WRITE_ERROR: OnceLock<std::io::Error> = OnceLock::new();

/// Prints one line to stdout. A broken pipe (`| head`) is ignored. Other errors are recorded for
/// [`write_failure`], and reported at exit.
pub(crate) fn line(text: impl std::fmt::Display) {
    if let Err(error) = write(&text)
        && error.kind() != ErrorKind::BrokenPipe
    {
        let _ = WRITE_ERROR.set(error);
    }
}

/// A word of a suggested command, quoted for a shell. No shell can pass a NUL, so such a name is a placeholder.
#[cfg(unix)]
pub(crate) fn shell_word(text: &str) -> String {
    shlex::try_quote(text).map_or_else(|_| "NAME".to_owned(), Into::into)
}

fn write(text: &impl std::fmt::Display) -> std::io::Result<()> {
    let mut stdout = std::io::stdout().lock();
    writeln!(stdout, "{}", printable(&text.to_string()))?;
    stdout.flush()
}

/// Makes a name or a value safe to print within a line or a table cell.
pub(crate) fn escaped(text: &str) -> String {
    printable(text).replace('\n', "\\n").replace('\t', "\\t")
}

/// Escapes the characters that control a terminal or reorder text, except newline and tab. The escapes
/// are JSON's, so a JSON document keeps its value.
pub(crate) fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for char in text.chars() {
        let is_bidi = matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if is_bidi || (char.is_control() && !matches!(char, '\n' | '\t')) {
            shown.push_str(&format!("\\u{:04x}", u32::from(char)));
        } else {
            shown.push(char);
        }
    }
    shown
}

/// Whether this process was started without a stdout (`>&-`). The standard library has opened the null
/// device in its place, for reading and writing; a shell redirection opens it for writing alone. Python's
/// `DEVNULL` and `daemon(3)` look the same as `>&-`, so only output that must be read may depend on this.
#[cfg(unix)]
fn is_stdout_closed() -> bool {
    use rustix::fs::{OFlags, fcntl_getfl, fstat, stat};
    let null = stat("/dev/null").map(|null| null.st_rdev);
    let stdout = std::io::stdout();
    let is_null = fstat(&stdout).is_ok_and(|stdout| null.is_ok_and(|null| stdout.st_rdev == null));
    is_null && fcntl_getfl(&stdout).is_ok_and(|flags| flags.contains(OFlags::RDWR))
}

#[cfg(not(unix))]
fn is_stdout_closed() -> bool {
    false
}

/// Returns a failure if an earlier write to stdout has failed.
pub(crate) fn write_failure() -> Option<Failure> {
    WRITE_ERROR.get().map(stdout_failure)
}

fn stdout_failure(error: &std::io::Error) -> Failure {
    Failure::new(Exit::Output, format!("the result cannot be written to stdout: {error}"))
}

/// Prints one JSON document.
pub(crate) fn json(document: &impl Serialize) -> Result<(), Failure> {
    line(serde_json::to_string_pretty(document).map_err(|error| Failure::new(Exit::Internal, error))?);
    Ok(())
}

/// Prints a JSON document that must be delivered. Unlike [`json`], fails on a broken pipe or a closed stdout.
pub(crate) fn json_or_fail(document: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(document).map_err(|error| Failure::new(Exit::Internal, error))?;
    if is_stdout_closed() {
        return Err(stdout_failure(&std::io::Error::other("it is closed")));
    }
    write(&text).map_err(|error| stdout_failure(&error))
}

/// The format of stderr.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

static LOG_FORMAT: OnceLock<LogFormat> = OnceLock::new();

impl LogFormat {
    pub(crate) fn install(self) {
        LOG_FORMAT.get_or_init(|| self);
    }

    pub(crate) fn current() -> Self {
        LOG_FORMAT.get().copied().unwrap_or(Self::Text)
    }
}

/// Prints one message to stderr, and ignores write errors.
pub(crate) fn message(text: std::fmt::Arguments<'_>) {
    let line = match LogFormat::current() {
        LogFormat::Text => text.to_string(),
        LogFormat::Json => log_record(&text.to_string()),
    };
    let _ = std::io::stderr().write_all((printable(&line) + "\n").as_bytes());
}

/// A message with the fields of a log event. Unlike an event, it is not subject to `RUST_LOG`.
fn log_record(text: &str) -> String {
    let (level, message) = match text.split_once(": ") {
        Some(("error", message)) => ("ERROR", message),
        Some(("warning", message)) => ("WARN", message),
        _ => ("INFO", text),
    };
    let now = std::time::UNIX_EPOCH + Duration::from_micros(SystemClock::default().unix_micros());
    let timestamp = humantime::format_rfc3339_micros(now).to_string();
    serde_json::json!({ "timestamp": timestamp, "level": level, "message": message, "target": "redfence" })
        .to_string()
}

/// `eprintln!` that does not panic when stderr is closed.
macro_rules! note {
    () => {
        $crate::output::message(format_args!(""))
    };
    ($($text:tt)+) => {
        $crate::output::message(format_args!($($text)+))
    };
}
pub(crate) use note;

/// How long an operation may take before a terminal shows what it is waiting for.
pub(crate) const NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Runs `work`. If it takes longer than [`NOTICE_DELAY`], prints `what` on a terminal.
pub(crate) async fn with_wait_notice<T>(what: &str, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    match tokio::time::timeout(NOTICE_DELAY, &mut work).await {
        Ok(done) => done,
        Err(_) => {
            if std::io::stderr().is_terminal() {
                note!("{what} ..");
            }
            work.await
        }
    }
}

/// A duration in whole milliseconds, for reports.
pub(crate) fn millis(length: Duration) -> u64 {
    u64::try_from(length.as_millis()).unwrap_or(u64::MAX)
}

/// An empty table that fits the terminal. Without a terminal, it has ASCII borders.
pub(crate) fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    let style = if std::io::stdout().is_terminal() { presets::UTF8_FULL } else { presets::ASCII_FULL };
    table.load_style(style).set_content_arrangement(ContentArrangement::Dynamic);
    if table.width().is_none() {
        table.set_width(100);
    }
    table.set_header(header.to_vec());
    table
}
