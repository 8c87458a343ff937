//! Export and import, in a format that is the same for all stores.
//!
//! A dump has one JSON object per line:
//!
//! | Field | Meaning |
//! |---|---|
//! | `key` | required |
//! | `value`, `text` or `base64` | the value as JSON, as a string, or as encoded bytes; the first one present counts |
//! | `embeddings` or `embedding` | a list of vectors, or one vector |
//! | `version` | a lower bound for the version after the import |
//! | `ttl_ms`, `expires_at_ms` | the lifetime, and the deadline since the Unix epoch |
//! | `created_at_us`, `updated_at_us` | timestamps since the Unix epoch |
//!
//! An export starts with the line `{"redfence_dump":"begin"}` and ends with
//! `{"redfence_dump":"end","records":N}`, so that an import detects missing lines. Input with neither
//! marker is not checked. Dumps can be concatenated.
//!
//! Recorded tokens, operation IDs and removed keys are not exported, and an export is not a snapshot.
//! Stop all writers before moving a store.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use super::batch::Step;
use super::commit::Origin;
use super::entry::micros;
use super::fault::Verdict;
use super::{Committed, Entry, Expiry, Put, Query, RESERVED, Store, StoreError, new_operation};

/// Leaves room to count on within the exact range of Lua's numbers.
const MAX_VERSION: u64 = 1 << 52;

/// Why an export or import failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DumpError {
    /// The dump could not be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A record is invalid, or the dump is incomplete. Nothing was imported.
    #[error("line {line}: {problem}; nothing was imported")]
    Record {
        /// The line number, starting at 1.
        line: usize,
        /// What is wrong.
        problem: String,
    },
    /// The store failed. After [`StoreError::Unknown`], either all records or none were imported.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Writes the entries under `prefix` and returns their number. The empty prefix includes
/// [reserved](RESERVED) keys. `progress` receives the running total.
///
/// # Errors
/// [`DumpError::Io`] or [`DumpError::Store`]; the output is then incomplete.
pub async fn export(
    store: &dyn Store,
    prefix: &str,
    out: impl Write + Send,
    mut progress: impl FnMut(u64) + Send,
) -> Result<u64, DumpError> {
    let (mut out, mut count) = (io::BufWriter::new(out), 0);
    write_line(&mut out, &Marker::Begin)?;
    out.flush()?;
    let prefixes = if prefix.is_empty() { vec![prefix, RESERVED] } else { vec![prefix] };
    for prefix in prefixes {
        let mut query = Query { complete: true, ..Query::prefix(prefix).limit(1000).with_embeddings() };
        loop {
            let page = store.search(&query).await?;
            for entry in &page.entries {
                write_record(&mut out, entry)?;
                count += 1;
            }
            progress(count);
            match page.entries.last() {
                Some(last) if page.more => query.after = Some(last.key.clone()),
                _ => break,
            }
        }
    }
    write_line(&mut out, &Marker::End { records: count })?;
    out.flush()?;
    Ok(count)
}

/// Imports JSON lines or one JSON array in a single [`commit`](Store::commit), and returns the
/// number of records. Existing values with the same keys are replaced; unknown fields are ignored.
///
/// The whole input is held in memory. `progress` receives the number of records validated so far.
///
/// # Errors
/// [`DumpError`].
pub async fn import(
    store: &dyn Store,
    mut input: impl BufRead + Send,
    mut progress: impl FnMut(u64) + Send,
) -> Result<u64, DumpError> {
    let items = parse(&mut input, &mut progress)?;
    let puts: Vec<_> = items.iter().map(Item::put).collect();
    match store.commit(&puts, new_operation()).await {
        Ok(Committed::Applied { .. }) => Ok(items.len() as u64),
        Ok(_) => Err(Verdict::Never.told(store.name(), "an unconditional commit was rejected").into()),
        Err(error @ StoreError::Dimension { .. }) => {
            let line = items.iter().find(|item| !item.embeddings.is_empty()).map_or(1, |item| item.line);
            Err(DumpError::Record { line, problem: error.to_string() })
        }
        Err(error) => Err(error.into()),
    }
}

/// The first or last line of an export.
#[derive(Serialize, Deserialize)]
#[serde(tag = "redfence_dump", rename_all = "lowercase")]
enum Marker {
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
}

/// Distinguishes `"value": null` from a missing field.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<&'de RawValue>, D::Error> {
    Deserialize::deserialize(field).map(Some)
}

fn write_record(out: &mut dyn Write, entry: &Entry) -> io::Result<()> {
    let text = str::from_utf8(&entry.value).ok();
    // JSON is embedded only if that preserves its bytes and fits on one line.
    let value = text.filter(|text| text.trim() == *text && !text.contains(['\n', '\r']));
    let value = value.and_then(|text| serde_json::from_str::<&RawValue>(text).ok());
    let since_epoch = |time: SystemTime| time.duration_since(UNIX_EPOCH).map_or(0, micros).cast_unsigned();
    let record = Record {
        key: entry.key.clone(),
        value,
        text: text.filter(|_| value.is_none()).map(str::to_owned),
        base64: text.is_none().then(|| STANDARD.encode(&entry.value)),
        version: Some(entry.version),
        created_at_us: entry.created_at.map(since_epoch),
        updated_at_us: entry.updated_at.map(since_epoch),
        expires_at_ms: entry.expires_at.map(|time| since_epoch(time).div_ceil(1000)),
        ttl_ms: entry.ttl.map(|ttl| micros(ttl).cast_unsigned().div_ceil(1000)),
        embedding: None,
        embeddings: (!entry.embeddings.is_empty()).then(|| entry.embeddings.clone()),
    };
    write_line(out, &record)
}

fn write_line(out: &mut dyn Write, line: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *out, line)?;
    out.write_all(b"\n")
}

/// A decoded record.
struct Item {
    line: usize,
    key: String,
    value: Vec<u8>,
    embeddings: Vec<Vec<f32>>,
    expiry: Expiry,
    origin: Origin,
}

impl Item {
    fn decode(line: usize, json: &str) -> Result<Self, DumpError> {
        let bad = |problem: String| DumpError::Record { line, problem };
        if !json.trim_start().starts_with('{') {
            return Err(bad("expected a JSON object".to_owned()));
        }
        let record: Record<'_> = serde_json::from_str(json).map_err(|error| syntax(line, &error))?;
        let value = match (record.value, record.text, record.base64) {
            (Some(json), ..) => json.get().into(),
            (_, Some(text), _) => text.into_bytes(),
            (.., Some(encoded)) => {
                STANDARD.decode(encoded).map_err(|error| bad(format!("base64: {error}")))?
            }
            _ => return Err(bad("missing field `value`, `text` or `base64`".to_owned())),
        };
        if record.version > Some(MAX_VERSION) {
            return Err(bad(format!("`version` can be at most {MAX_VERSION}")));
        }
        let origin = Origin {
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
        Ok(Self { line, key: record.key, value, embeddings, expiry, origin })
    }

    fn put(&self) -> Put<'_> {
        Put {
            origin: self.origin,
            ..Put::set(&self.key, &self.value).embeddings(&self.embeddings).expiry(self.expiry)
        }
    }
}

fn parse(input: &mut dyn BufRead, progress: &mut dyn FnMut(u64)) -> Result<Vec<Item>, DumpError> {
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes)?;
    let text = str::from_utf8(&bytes).map_err(|error| DumpError::Record {
        line: bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count(),
        problem: "invalid UTF-8".to_owned(),
    })?;
    let (mut items, mut lines, mut dimension) = (Vec::new(), BTreeMap::new(), None);
    let mut section = Section::default();
    for (line, json) in split(text.trim_start_matches('\u{feff}'))? {
        let bad = |problem| DumpError::Record { line, problem };
        let item = match Item::decode(line, json) {
            Ok(item) => item,
            Err(error) => {
                section.mark(line, serde_json::from_str(json).map_err(|_| error)?)?;
                continue;
            }
        };
        section.records += 1;
        Step::new(&item.put(), &mut dimension).map_err(|error| bad(error.to_string()))?;
        if let Some(first) = lines.insert(item.key.clone(), line) {
            return Err(bad(format!("key {:?} is already on line {first}", item.key)));
        }
        items.push(item);
        progress(items.len() as u64);
    }
    section.check_closed()?;
    Ok(items)
}

/// The input since the last marker.
#[derive(Default)]
struct Section {
    /// The line of a begin marker that has had no end marker yet.
    begun: Option<usize>,
    records: u64,
}

impl Section {
    fn mark(&mut self, line: usize, marker: Marker) -> Result<(), DumpError> {
        let begun = match marker {
            Marker::Begin => self.check_closed().map(|()| Some(line))?,
            Marker::End { records } if records == self.records => None,
            Marker::End { records } => {
                let problem = format!(
                    "{records} records were exported, but the dump has {} (if you edited it, remove its `redfence_dump` lines)",
                    self.records
                );
                return Err(DumpError::Record { line, problem });
            }
        };
        *self = Self { begun, records: 0 };
        Ok(())
    }

    fn check_closed(&self) -> Result<(), DumpError> {
        let Some(line) = self.begun else { return Ok(()) };
        let problem =
            format!("the dump that begins here is truncated: no end marker after {} records", self.records);
        Err(DumpError::Record { line, problem })
    }
}

/// The text of each record, with the number of its first line.
fn split(text: &str) -> Result<Vec<(usize, &str)>, DumpError> {
    if !text.trim_start().starts_with('[') {
        return Ok((1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()).collect());
    }
    let records: Vec<&RawValue> = serde_json::from_str(text).map_err(|error| syntax(1, &error))?;
    let (mut line, mut counted) = (1, 0);
    let numbered = records.into_iter().map(|record| {
        let start = record.get().as_ptr().addr() - text.as_ptr().addr();
        line += text[counted..start].matches('\n').count();
        counted = start;
        (line, record.get())
    });
    Ok(numbered.collect())
}

fn syntax(first_line: usize, error: &serde_json::Error) -> DumpError {
    let message = error.to_string();
    let problem = message.rsplit_once(" at line ").map_or(message.as_str(), |(problem, _)| problem);
    DumpError::Record { line: first_line + error.line().saturating_sub(1), problem: problem.to_owned() }
}
