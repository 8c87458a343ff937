//! Warns of a command that may change the file in place, so that its messages would replace the content.

use std::cell::Cell;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use redfence::files;

use super::args::EditArgs;
use super::backup;
use crate::output::note;

/// What separates a path from the other words of a script or an option.
const SEPARATORS: &[u8] = b" \t\n;&|<>()'\"`=,";

/// Keeps the content that each run of a command that names the file has received.
pub(super) struct InPlaceCheck<'a> {
    /// The file's resolved path.
    path: &'a str,
    is_named: bool,
    has_warned: Cell<bool>,
}

impl<'a> InPlaceCheck<'a> {
    pub(super) fn new(args: &EditArgs, path: &'a str) -> Self {
        let is_named = args.command[1..].iter().any(|argument| names_file(argument, path));
        Self { path, is_named, has_warned: Cell::new(false) }
    }

    pub(super) fn before_run(&self, content: &[u8]) {
        if !self.is_named {
            return;
        }
        let is_repetition = self.has_warned.replace(true);
        if !is_repetition {
            note!(
                "warning: an argument of the command names the file, and edit replaces the file with what the command \
                 prints; for a command that changes it in place, use redfence run {} -- COMMAND",
                crate::output::shell_word(self.path)
            );
        }
        if content.is_empty() {
            return;
        }
        let what = if is_repetition {
            "the command runs again on a newer content, which"
        } else {
            "the previous content"
        };
        match backup::save(Path::new(self.path), content) {
            Ok(backup) => note!("{what} is kept in {}", backup.display()),
            Err(error) => note!("warning: {what} cannot be kept in a backup: {error}"),
        }
    }
}

/// Whether the argument, or a word of it, leads to the file.
fn names_file(argument: &OsStr, path: &str) -> bool {
    let words = argument.as_bytes().split(|byte| SEPARATORS.contains(byte)).map(OsStr::from_bytes);
    std::iter::once(argument).chain(words).any(|word| files::lock_name(word).is_ok_and(|name| name == path))
}
