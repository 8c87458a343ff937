//! A record of what a write has erased, and how it is stored.
//!
//! Its value is a line of JSON, followed by the erased bytes and, for a passage, those that have replaced them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::super::json::{FormError, FormatVersion, decode_with_payload, encode_with_payload};

/// What one write has erased, and who has made it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct HistoryRecord {
    /// The version that the write has replaced.
    pub version: u64,
    /// When, by the clock of the server or program that has written.
    pub time: SystemTime,
    /// The name of the writer's bearer token, which a server has verified.
    pub client: String,
    /// The name that the writer has given itself, if any. Nothing verifies it.
    pub agent: String,
    /// What was erased.
    pub erased: Erased,
    /// How long the value had left until its expiry, if it had one.
    pub ttl: Option<Duration>,
}

/// The content of a [`HistoryRecord`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(clippy::exhaustive_enums, reason = "the kinds belong to the stored format")]
pub enum Erased {
    /// The whole value, which can be restored.
    Value(Vec<u8>),
    /// The passage of an edit.
    Passage {
        /// The text that was replaced.
        old: Vec<u8>,
        /// The text that has replaced it.
        new: Vec<u8>,
    },
    /// A value that was too large to keep.
    TooLarge {
        /// Its size.
        bytes: usize,
    },
}

impl Erased {
    /// `value`, `passage` or `too_large`.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Value(_) => "value",
            Self::Passage { .. } => "passage",
            Self::TooLarge { .. } => "too_large",
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Header {
    format: FormatVersion,
    version: u64,
    time_ms: u64,
    client: String,
    agent: String,
    kind: String,
    /// The size of what was erased.
    bytes: usize,
    ttl_ms: Option<u64>,
}

impl HistoryRecord {
    pub(super) fn encode(&self) -> Result<Vec<u8>, FormError> {
        let (bytes, payload) = match &self.erased {
            Erased::Value(value) => (value.len(), &value[..]),
            Erased::Passage { old, new } => (old.len(), &[&old[..], new].concat()[..]),
            Erased::TooLarge { bytes } => (*bytes, &[][..]),
        };
        let header = Header {
            format: FormatVersion,
            version: self.version,
            time_ms: self.time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64,
            client: self.client.clone(),
            agent: self.agent.clone(),
            kind: self.erased.kind().to_owned(),
            bytes,
            ttl_ms: self.ttl.map(|ttl| ttl.as_millis() as u64),
        };
        encode_with_payload(&header, payload)
    }

    pub(super) fn decode(stored: &[u8]) -> Result<Self, FormError> {
        let (header, mut payload): (Header, _) = decode_with_payload(stored)?;
        let erased = match header.kind.as_str() {
            "value" => Erased::Value(payload),
            "passage" if header.bytes <= payload.len() => {
                let new = payload.split_off(header.bytes);
                Erased::Passage { old: payload, new }
            }
            "too_large" => Erased::TooLarge { bytes: header.bytes },
            kind => return Err(FormError::new(format_args!("a damaged record of the kind {kind:?}"))),
        };
        Ok(Self {
            version: header.version,
            time: UNIX_EPOCH + Duration::from_millis(header.time_ms),
            client: header.client,
            agent: header.agent,
            erased,
            ttl: header.ttl_ms.map(Duration::from_millis),
        })
    }
}

/// The replaced version that a record, or the counts of a key's records, begin with.
pub(super) fn replaced_version(stored: &[u8]) -> Option<u64> {
    #[derive(Deserialize)]
    struct Versioned {
        version: u64,
    }
    let header: Versioned = serde_json::Deserializer::from_slice(stored).into_iter().next()?.ok()?;
    Some(header.version)
}
