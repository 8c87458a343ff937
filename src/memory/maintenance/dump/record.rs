//! One record of a dump, as JSON.

use std::io::{self, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use super::error::DumpError;
use crate::memory::store::commit::ImportMetadata;
use crate::memory::store::embedding_source::EmbeddingSource;
use crate::memory::store::entry::micros;
use crate::memory::{Entry, Expiry, Put};

/// Leaves room for later increments below 2^53, up to which Lua's numbers are exact.
const MAX_VERSION: u64 = 1 << 52;

/// The first or last line of an export.
#[derive(Serialize, Deserialize)]
#[serde(tag = "redfence_dump", rename_all = "lowercase")]
pub(super) enum Marker {
    Begin,
    End { records: u64 },
}

#[derive(Serialize, Deserialize)]
struct Record<'a> {
    key: String,
    #[serde(borrow, default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    value: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    version: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    created_at_us: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    updated_at_us: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(skip_serializing)]
    embedding: Option<Vec<f32>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    embeddings: Option<Vec<Vec<f32>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    embedding_source: Option<EmbeddingSource>,
}

/// Distinguishes `"value": null` from a missing field.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<&'de RawValue>, D::Error> {
    Deserialize::deserialize(field).map(Some)
}

pub(super) fn write_record(out: &mut dyn Write, entry: &Entry) -> io::Result<()> {
    let text = str::from_utf8(&entry.value).ok();
    // JSON is embedded only if that preserves its bytes and fits on one line.
    let value = text.filter(|text| text.trim() == *text && !text.contains(['\n', '\r']));
    let value = value.and_then(|text| serde_json::from_str::<&RawValue>(text).ok());
    let since_epoch = |time: SystemTime| time.duration_since(UNIX_EPOCH).map_or(0, micros).cast_unsigned();
    let record = Record {
        key: entry.key.clone(),
        value,
        text: if value.is_none() { text.map(str::to_owned) } else { None },
        base64: text.is_none().then(|| STANDARD.encode(&entry.value)),
        version: Some(entry.version),
        created_at_us: entry.created_at.map(since_epoch),
        updated_at_us: entry.updated_at.map(since_epoch),
        expires_at_ms: entry.expires_at.map(|time| since_epoch(time).div_ceil(1000)),
        ttl_ms: entry.ttl.map(|ttl| micros(ttl).cast_unsigned().div_ceil(1000)),
        embedding: None,
        embeddings: (!entry.embeddings.is_empty()).then(|| entry.embeddings.clone()),
        // A store does not return computed embeddings whose dimension is not its own.
        embedding_source: match entry.embeddings.is_empty() {
            true => entry.source.clone().map(EmbeddingSource::outdated),
            false => entry.source.clone(),
        },
    };
    write_line(out, &record)
}

pub(super) fn write_line(out: &mut dyn Write, line: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *out, line)?;
    out.write_all(b"\n")
}

/// A decoded record.
#[derive(Debug)]
pub(super) struct DecodedRecord {
    pub(super) line: usize,
    pub(super) key: String,
    value: Vec<u8>,
    embeddings: Vec<Vec<f32>>,
    source: Option<EmbeddingSource>,
    expiry: Expiry,
    origin: ImportMetadata,
}

impl DecodedRecord {
    pub(super) fn decode(line: usize, json: &str) -> Result<Self, DumpError> {
        let invalid_record = |problem: String| DumpError::Record { line, problem };
        if !json.trim_start().starts_with('{') {
            return Err(invalid_record("expected a JSON object".to_owned()));
        }
        let record: Record<'_> =
            serde_json::from_str(json).map_err(|error| syntax_error(line, json, &error))?;
        let value = match (record.value, record.text, record.base64) {
            (Some(json), ..) => json.get().into(),
            (_, Some(text), _) => text.into_bytes(),
            (.., Some(encoded)) => {
                STANDARD.decode(encoded).map_err(|error| invalid_record(format!("base64: {error}")))?
            }
            _ => return Err(invalid_record("missing field `value`, `text` or `base64`".to_owned())),
        };
        if record.version > Some(MAX_VERSION) {
            return Err(invalid_record(format!("`version` can be at most {MAX_VERSION}")));
        }
        let origin = ImportMetadata {
            version: record.version.unwrap_or(0),
            created: record.created_at_us.map(Duration::from_micros).map(micros),
            updated: record.updated_at_us.map(Duration::from_micros).map(micros),
            expires: record.expires_at_ms.map(Duration::from_millis).map(micros),
        };
        let expiry = match (record.ttl_ms, origin.expires) {
            (Some(ttl), _) => Expiry::After(Duration::from_millis(ttl)),
            (None, Some(time)) => Expiry::At(UNIX_EPOCH + Duration::from_micros(time.cast_unsigned())),
            (None, None) => Expiry::Never,
        };
        let embeddings = record.embedding.into_iter().chain(record.embeddings.unwrap_or_default()).collect();
        Ok(Self { line, key: record.key, value, embeddings, source: record.embedding_source, expiry, origin })
    }

    /// Whether it must have the store's dimension.
    pub(super) fn has_supplied_embeddings(&self) -> bool {
        !self.embeddings.is_empty() && self.source.is_none()
    }

    /// The approximate size in a request.
    pub(super) fn bytes(&self) -> usize {
        self.key.len() + self.value.len() + 4 * self.embeddings.iter().map(Vec::len).sum::<usize>()
    }

    pub(super) fn put(&self) -> Put<'_> {
        Put {
            origin: self.origin,
            source: self.source.as_ref(),
            ..Put::set(&self.key, &self.value).embeddings(&self.embeddings).expiry(self.expiry)
        }
    }
}

/// Explains why `json`, which starts on `first_line`, was not parsed.
fn syntax_error(first_line: usize, json: &str, error: &serde_json::Error) -> DumpError {
    let message = error.to_string();
    let message = message.rsplit_once(" at line ").map_or(message.as_str(), |(problem, _)| problem);
    let skipped = error.line().saturating_sub(1);
    let line = json.split('\n').nth(skipped).unwrap_or_default();
    let at = line.floor_char_boundary(error.column().saturating_sub(1));
    let start = line[..at].trim_end_matches(|c: char| c.is_ascii_alphabetic() || c == '-').len();
    let word = line[start..].split(|c: char| !c.is_ascii_alphabetic() && c != '-').next().unwrap_or_default();
    let is_number =
        ["nan", "inf", "infinity"].contains(&word.trim_start_matches('-').to_lowercase().as_str());
    let excerpt =
        line[line.floor_char_boundary(at.saturating_sub(24))..line.ceil_char_boundary(at + 12)].trim();
    let problem = if error.is_eof() {
        format!("the record is cut off ({message}), so the dump may be truncated")
    } else if error.is_syntax() && is_number {
        format!("{word} is not allowed in JSON (near `{excerpt}`); use a finite number, or null in a value")
    } else if message.starts_with("missing field") {
        message.to_owned()
    } else {
        format!("{message} (near `{}`)", excerpt.replace(char::is_control, "?"))
    };
    DumpError::Record { line: first_line + skipped, problem }
}
