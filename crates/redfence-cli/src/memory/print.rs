//! The output of `redfence memory`.

use std::io::{ErrorKind, IsTerminal, Write};
use std::time::UNIX_EPOCH;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use redfence::memory::Entry;
use serde_json::{Value, json};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output;

const PREVIEW_CHARS: usize = 100;

pub(super) fn result(global: &GlobalArgs, action: &str, fields: Value, message: &str) -> Result<(), Failure> {
    if global.json {
        return document(action, fields);
    }
    output::line(message);
    Ok(())
}

pub(super) fn document(action: &str, mut fields: Value) -> Result<(), Failure> {
    fields["schema"] = format!("redfence.memory.{action}/1").into();
    output::json(&fields)
}

/// An entry with the field names of an export.
pub(super) fn record(entry: &Entry) -> Value {
    let mut record = json!({ "key": entry.key, "version": entry.version });
    match str::from_utf8(&entry.value) {
        Ok(text) => record["text"] = text.into(),
        Err(_) => record["base64"] = BASE64_STANDARD.encode(&entry.value).into(),
    }
    if !entry.embeddings.is_empty() {
        record["embeddings"] = json!(entry.embeddings);
    }
    if let Some(score) = entry.score {
        record["score"] = score.into();
    }
    if let Some(at) = entry.updated_at {
        record["updated_at_ms"] = output::millis(at.duration_since(UNIX_EPOCH).unwrap_or_default()).into();
    }
    if let Some(at) = entry.expires_at {
        record["expires_at_ms"] = output::millis(at.duration_since(UNIX_EPOCH).unwrap_or_default()).into();
    }
    record
}

/// One line: the key, the score if any, and the start of the value.
pub(super) fn hit(entry: &Entry) {
    let score = entry.score.map(|score| format!("{score:.4}\t")).unwrap_or_default();
    output::line(format_args!("{}\t{score}{}", output::escaped(&entry.key), preview(&entry.value)));
}

/// The start of a value, on one line.
pub(super) fn preview(value: &[u8]) -> String {
    let text = String::from_utf8_lossy(value);
    match text.char_indices().nth(PREVIEW_CHARS) {
        Some((end, _)) => output::escaped(&text[..end]) + "...",
        None => output::escaped(&text),
    }
}

/// The exact bytes, except that a terminal gets control characters escaped.
pub(super) fn value(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = std::io::stdout();
    if stdout.is_terminal() {
        output::line(String::from_utf8_lossy(bytes));
        return Ok(());
    }
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::new(Exit::Output, format!("cannot write to stdout: {error}")))
        }
        _ => Ok(()),
    }
}
