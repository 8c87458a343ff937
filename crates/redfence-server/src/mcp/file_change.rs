//! What the file tools make of a file's text. Performs no I/O.

use std::path::Path;

use serde::de::IgnoredAny;

use super::change::Change;
use super::result::Refusal;
use super::text::is_json;
use crate::service::digest::hex_digest;

pub(super) const MAX_FILE_BYTES: u64 = 16 << 20;

/// What a file's name says about its text. A text or one line of JSON Lines can look like JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FileFormat {
    Text,
    Json,
    JsonLines,
}

impl FileFormat {
    pub(super) fn of(path: &Path) -> Self {
        match path.extension().unwrap_or_default().to_ascii_lowercase().to_str() {
            Some("json") => Self::Json,
            Some("jsonl" | "ndjson") => Self::JsonLines,
            _ => Self::Text,
        }
    }
}

/// A change of a file.
#[derive(Clone, Copy, Debug)]
pub(super) enum FileChange<'a> {
    /// `is_json_item` is as in [`Change::apply`].
    Edit { change: Change<'a>, is_json_item: bool },
    /// Without a digest, the file must not exist.
    Write { content: &'a str, expected_digest: Option<&'a str> },
}

impl FileChange<'_> {
    pub(super) fn apply(self, old: Option<&str>, format: FileFormat) -> Result<String, Refusal> {
        let is_json_file = format == FileFormat::Json;
        let text = old.unwrap_or_default();
        let rejected = |problem: String| Refusal::new("rejected", format!("{problem} Nothing was written."));
        // A file that is invalid already, such as one with comments, can still be edited.
        let must_be_lines = format == FileFormat::JsonLines && is_json_lines(text);
        let new = match self {
            Self::Write { expected_digest, .. } if old.map(hex_digest).as_deref() != expected_digest => {
                return Err(conflict(old.is_some(), expected_digest.is_some()));
            }
            Self::Write { content, .. } => content.to_owned(),
            Self::Edit { change: Change::Append(item), is_json_item } if is_json_file => {
                append_item(text, item, is_json_item).map_err(rejected)?
            }
            Self::Edit { change: Change::Append(record), is_json_item }
                if (is_json_item && format == FileFormat::JsonLines)
                    || (must_be_lines && !is_json_lines(record)) =>
            {
                append_line(text, &as_one_line(record).map_err(rejected)?)
            }
            Self::Edit { change: Change::Append(line), .. } => append_line(text, line),
            Self::Edit { change, .. } => change.apply_to_text(text).map_err(rejected)?,
        };
        if new.len() as u64 > MAX_FILE_BYTES {
            return Err(rejected(format!("The file would be larger than {} MiB.", MAX_FILE_BYTES >> 20)));
        }
        if must_be_lines && !is_json_lines(&new) {
            return Err(rejected("Each line of the file must remain one valid JSON value.".to_owned()));
        }
        let must_be_json = is_json_file && (text.trim().is_empty() || is_json(text));
        match must_be_json && !is_json(&new) {
            true => Err(rejected("The file would not be valid JSON.".to_owned())),
            false => Ok(new),
        }
    }
}

fn is_json_lines(text: &str) -> bool {
    text.lines().all(|line| line.trim().is_empty() || serde_json::from_str::<IgnoredAny>(line).is_ok())
}

fn append_line(text: &str, line: &str) -> String {
    let before = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    let after = if line.ends_with('\n') { "" } else { "\n" };
    format!("{text}{before}{line}{after}")
}

/// Valid JSON has line breaks only between its tokens.
fn as_one_line(record: &str) -> Result<String, String> {
    match serde_json::from_str::<IgnoredAny>(record) {
        Ok(_) => Ok(record.split(['\n', '\r']).map(str::trim_ascii).collect()),
        Err(error) => Err(format!("`append` is not one valid JSON value ({error}).")),
    }
}

fn append_item(text: &str, item: &str, is_json_item: bool) -> Result<String, String> {
    let document = if text.trim().is_empty() { "[]\n" } else { text };
    if let Err(error) = serde_json::from_str::<IgnoredAny>(document) {
        return Err(format!("The file is not valid JSON ({error}). Correct it with `old` and `new`."));
    }
    if !document.trim_end().ends_with(']') {
        return Err("The file is not a JSON list. Use `old` and `new`, or file_write.".to_owned());
    }
    if is_json_item && !is_json(item) {
        return Err("`append` is not valid JSON.".to_owned());
    }
    Change::Append(item).apply_to_json(document, is_json_item)
}

fn conflict(exists: bool, has_digest: bool) -> Refusal {
    let hint = match (exists, has_digest) {
        (true, true) => {
            "The file has changed since you read it. Call file_read, and redo your change. If that keeps happening, \
             use file_edit, or first call lock_acquire with the file's path."
        }
        (true, false) => {
            "The file exists. Call file_read for all of it, and pass its digest as expected_digest."
        }
        (false, _) => "The file does not exist. To create it, omit expected_digest.",
    };
    Refusal::new("conflict", format!("{hint} Nothing was written."))
}
