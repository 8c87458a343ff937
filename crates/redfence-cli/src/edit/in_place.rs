//! Warns of a command that may change the file in place, so that its messages would replace the content.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use redfence::files;

use super::args::EditArgs;
use super::backup;
use crate::output::note;

/// What separates a path from the other words of a script or an option.
const SEPARATORS: &[u8] = b" \t\n;&|<>()'\"`=,";

/// Sees the content before each run of the command.
pub(super) struct InPlaceCheck<'a> {
    /// The file's resolved path.
    path: &'a str,
    is_named: bool,
    previous: Option<Vec<u8>>,
    has_warned: bool,
}

impl<'a> InPlaceCheck<'a> {
    pub(super) fn new(args: &EditArgs, path: &'a str) -> Self {
        let is_named = args.command[1..].iter().any(|argument| names_file(argument, path));
        Self { path, is_named, previous: None, has_warned: false }
    }

    pub(super) fn before_run(&mut self, content: &[u8]) {
        let previous = self.previous.replace(content.to_vec());
        if previous.as_deref() == Some(content) {
            return;
        }
        if self.is_named {
            self.warn("an argument of the command names the file");
            self.keep(if previous.is_some() { "changed" } else { "previous" }, content);
        } else if previous.is_some() {
            // A formatter can also be given a directory, or find its files itself.
            self.warn("the file has changed while the command ran");
            self.keep("changed", content);
        }
    }

    fn warn(&mut self, reason: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            note!(
                "warning: {reason}, and edit replaces the file with what the command prints; for a command that \
                 changes it in place, use redfence run {:?} -- COMMAND",
                self.path
            );
        }
    }

    fn keep(&self, adjective: &str, content: &[u8]) {
        if content.is_empty() {
            return;
        }
        match backup::save(Path::new(self.path), content) {
            Ok(backup) => note!("the {adjective} content is kept in {}", backup.display()),
            Err(error) => note!("warning: no backup of the {adjective} content can be kept: {error}"),
        }
    }
}

/// Whether the argument, or a word of it, leads to the file.
fn names_file(argument: &OsStr, path: &str) -> bool {
    let words = argument.as_bytes().split(|byte| SEPARATORS.contains(byte)).map(OsStr::from_bytes);
    std::iter::once(argument).chain(words).any(|word| files::lock_name(word).is_ok_and(|name| name == path))
}
