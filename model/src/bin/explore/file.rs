//! Reads and validates trace files.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use redfence_model::explorer::trace::{SCHEMA, Trace};
use serde_json::Value;

const MAX_BYTES: u64 = 64 << 20;

/// A trace that was given with `--trace`.
pub(crate) struct TraceFile {
    /// The file's path.
    pub(crate) name: String,
    pub(crate) trace: Trace,
}

/// Reads a trace, or says what is wrong with the file.
pub(crate) fn read(path: &Path) -> Result<Trace, String> {
    let text = read_text(path).map_err(|error| error.to_string());
    text.and_then(|text| parse(&text)).map_err(|reason| format!("{}: {reason}", path.display()))
}

fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(MAX_BYTES).read_to_end(&mut bytes)? as u64 == MAX_BYTES {
        return Err(io::Error::other(format!("a trace must have less than {} MiB", MAX_BYTES >> 20)));
    }
    io::read_to_string(&bytes[..])
}

fn parse(text: &str) -> Result<Trace, String> {
    let mut document: Value = serde_json::from_str(text).map_err(|error| format!("not JSON: {error}"))?;
    replace_control_characters(&mut document);
    match document.get("schema").and_then(Value::as_str) {
        Some(SCHEMA) => {}
        Some(other) => {
            return Err(format!(
                "its schema is `{other}`; only `{SCHEMA}` can be read (model/trace/README.md)"
            ));
        }
        None => {
            return Err(format!(
                "not a trace: it has no `schema`, which would be `{SCHEMA}` (model/trace/README.md)"
            ));
        }
    }
    let trace = Trace::from_json(&document.to_string()).map_err(|error| format!("not a trace: {error}"))?;
    check(&trace).map(|()| trace)
}

/// A terminal would obey them, and XML forbids them.
fn replace_control_characters(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace(char::is_control, "\u{fffd}"),
        Value::Array(elements) => elements.iter_mut().for_each(replace_control_characters),
        Value::Object(fields) => fields.values_mut().for_each(replace_control_characters),
        _ => {}
    }
}

/// Checks that steps are numbered from 1, and that messages refer only to existing steps.
fn check(trace: &Trace) -> Result<(), String> {
    for (index, step) in trace.steps.iter().enumerate() {
        if step.number != index + 1 {
            return Err(format!("step {} is numbered {}", index + 1, step.number));
        }
    }
    let last = trace.steps.len();
    for message in &trace.messages {
        let steps = [Some(message.sent), message.arrives, message.lost];
        if let Some(step) = steps.into_iter().flatten().find(|step| *step > last) {
            return Err(format!(
                "a message from {} to {} names step {step}, but there are {last} steps",
                message.from, message.to
            ));
        }
    }
    Ok(())
}
