//! The arguments of `redfence edit`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use redfence::lock::DEFAULT_TTL;

use crate::parse::{bytes, duration, duration_text, ttl};

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct EditArgs {
    /// The file. If it is missing, the command reads nothing, and its output creates the file.
    pub(super) file: PathBuf,
    /// The filter and its arguments. No shell reads them.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(super) command: Vec<OsString>,
    /// Accept an empty output, which empties the file.
    #[arg(long)]
    pub(super) allow_empty: bool,
    /// Pass the bytes as they are. By default the command gets a text in UTF-8, without a byte order mark
    /// and with \n line ends, and its output is saved as the file was. A *.json file must stay valid.
    #[arg(long, hide_short_help = true)]
    pub(super) bytes: bool,
    /// Stop a command that prints more than this, and write nothing [default: 256MiB more than four
    /// times the file's size].
    #[arg(long, value_parser = bytes, value_name = "BYTES", hide_short_help = true)]
    pub(super) max_output: Option<usize>,
    /// How long others wait if this process is paused or killed.
    #[arg(long, value_parser = ttl, default_value = duration_text(DEFAULT_TTL), value_name = "DURATION", hide_short_help = true)]
    pub(super) ttl: Duration,
    /// Maximum time to wait for the lock [default: no limit].
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub(super) timeout: Option<Duration>,
}

const AFTER_HELP: &str = "\
The command reads the file on stdin, and writes the whole new content to stdout. It runs again if
another writer came first, so it must have no other effect. If it fails, the file is unchanged, and
its exit code is returned.

For a command that changes the file in place, such as a formatter, use `redfence run`: here its
messages would replace the file. A command that reads none of the file from stdin is refused. If an
argument names the file, a warning says where a backup is.

Examples:
  redfence edit todo.json --shared my-app -- jq -s 'add + [\"write tests\"]'
  redfence edit MEMORY.md --shared my-app -- awk '1; END { print \"Prefers tea.\" }'
  redfence run \"$(realpath app.py)\" --shared my-app -- ruff format app.py";
