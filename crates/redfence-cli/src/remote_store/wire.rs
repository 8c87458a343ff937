//! The messages, and their conversion to and from the library's types.

use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine};
use redfence::FencingToken;
use redfence::memory::{
    self, Action, BackendId, EmbeddingSource, Embeddings, Query, StoreError, checked_embedding,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A call of a `Store` method, or of the embedder.
#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Describe,
    Fetch {
        key: String,
        fence: Option<Fence>,
        embeddings: bool,
        reserve: Option<Duration>,
        renew: bool,
    },
    Commit {
        puts: Vec<Put>,
        operation: u128,
    },
    Keys {
        prefix: String,
        after: Option<String>,
        limit: usize,
    },
    Search(Query),
    Count(String),
    CountUnembedded(String),
    CountUnranked(Query),
    ScanRemoved {
        prefix: String,
        cursor: Option<String>,
    },
    CountRemoved,
    IsExpiry {
        key: String,
        version: u64,
    },
    Touch(Vec<String>),
    Backend,
    ChangeBackend {
        from: String,
        to: String,
    },
    PurgeExpired(usize),
    PurgeHistory,
    Ready,
    Embed {
        text: String,
        pieces: usize,
        /// Always true. Otherwise, a server of 0.9.0 would hide a service that has prefixes.
        #[serde(skip_deserializing)]
        checks_prefixes: bool,
    },
    Register(EmbeddingsService),
    /// As `Register`, for a service with prefixes.
    RegisterWithPrefixes(EmbeddingsService),
}

impl Request {
    pub(super) const fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Commit { .. })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) name: String,
    pub(super) vector_search: bool,
    pub(super) computed_embeddings: bool,
}

/// The settings of an `Embedder`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct EmbeddingsService {
    pub(crate) url: String,
    pub(crate) model: String,
    pub(crate) key: Option<String>,
    #[serde(default)]
    pub(crate) prefixes: Vec<String>,
    #[serde(default)]
    pub(crate) piece_bytes: Option<u32>,
}

/// Encoded as base64.
pub(super) struct Bytes(Vec<u8>);

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BASE64_STANDARD.decode(<&str>::deserialize(deserializer)?).map(Self).map_err(serde::de::Error::custom)
    }
}

/// Encoded as its back end, token and lock name.
pub(super) struct Fence(pub(super) memory::Fence);

impl Serialize for Fence {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.0.backend.as_str(), self.0.token.get(), self.0.lock()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Fence {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (backend, token, lock) = <(String, u64, Option<String>)>::deserialize(deserializer)?;
        let fence = memory::Fence::new(BackendId::new(backend), FencingToken::from_wire(token));
        Ok(Self(lock.iter().fold(fence, |fence, lock| fence.for_lock(lock))))
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "memory::Expiry")]
enum Expiry {
    Never,
    Keep,
    After(Duration),
    At(SystemTime),
}

#[derive(Serialize, Deserialize)]
enum OwnedAction {
    Set(Bytes),
    Remove,
    Check,
    Forget,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Put {
    key: String,
    action: OwnedAction,
    expected: Option<u64>,
    fence: Option<Fence>,
    /// `None` keeps the current ones.
    embeddings: Option<Vec<Vec<f32>>>,
    source: Option<EmbeddingSource>,
    #[serde(with = "Expiry")]
    expiry: memory::Expiry,
    receipt: Bytes,
    stamped: bool,
    yields: bool,
    origin: (u64, [Option<i64>; 3]),
}

impl Put {
    /// Checks the embeddings, because JSON has no NaN or infinity.
    pub(super) fn of(put: &memory::Put<'_>) -> Result<Self, StoreError> {
        let embeddings = if let Embeddings::Set(all) = put.embeddings { Some(all.to_vec()) } else { None };
        embeddings.iter().flatten().try_for_each(|embedding| checked_embedding(embedding).map(drop))?;
        Ok(Self {
            key: put.key.to_owned(),
            action: match put.action {
                Action::Set(value) => OwnedAction::Set(Bytes(value.to_vec())),
                Action::Remove => OwnedAction::Remove,
                Action::Check => OwnedAction::Check,
                Action::Forget => OwnedAction::Forget,
            },
            expected: put.expected,
            fence: put.fence.cloned().map(Fence),
            embeddings,
            source: put.source.cloned(),
            expiry: put.expiry,
            receipt: Bytes(put.receipt.to_vec()),
            stamped: put.stamped,
            yields: put.yields,
            origin: put.origin(),
        })
    }

    pub(super) fn borrowed(&self) -> memory::Put<'_> {
        let mut put = match &self.action {
            OwnedAction::Set(value) => memory::Put::set(&self.key, &value.0),
            OwnedAction::Remove => memory::Put::remove(&self.key),
            OwnedAction::Check => memory::Put::check(&self.key),
            OwnedAction::Forget => memory::Put::forget(&self.key),
        };
        put.fence = self.fence.as_ref().map(|fence| &fence.0);
        put.source = self.source.as_ref();
        put.embeddings = self.embeddings.as_deref().map_or(Embeddings::Keep, Embeddings::Set);
        put.expected = self.expected;
        put.stamped = self.stamped;
        put.yields = self.yields;
        put.expiry(self.expiry).receipt(&self.receipt.0).with_origin(self.origin)
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Entry {
    key: String,
    value: Bytes,
    version: u64,
    embeddings: Vec<Vec<f32>>,
    source: Option<EmbeddingSource>,
    score: Option<f64>,
    /// The creation, update and expiry times.
    times: [Option<SystemTime>; 3],
    ttl: Option<Duration>,
}

impl From<memory::Entry> for Entry {
    fn from(entry: memory::Entry) -> Self {
        let times = [entry.created_at, entry.updated_at, entry.expires_at];
        let memory::Entry { key, value, version, embeddings, source, score, ttl, .. } = entry;
        Self { key, value: Bytes(value), version, embeddings, source, score, times, ttl }
    }
}

impl From<Entry> for memory::Entry {
    fn from(sent: Entry) -> Self {
        let mut entry = Self::new(sent.key, sent.value.0, sent.version);
        entry.embeddings = sent.embeddings;
        entry.score = sent.score;
        entry.ttl = sent.ttl;
        entry.source = sent.source;
        [entry.created_at, entry.updated_at, entry.expires_at] = sent.times;
        entry
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum Read {
    Value(Box<Entry>),
    Missing { version: u64 },
    Fenced { seen: u64 },
}

impl From<memory::Read<memory::Entry>> for Read {
    fn from(read: memory::Read<memory::Entry>) -> Self {
        match read {
            memory::Read::Value { value, .. } => Self::Value(Box::new(value.into())),
            memory::Read::Missing { version } => Self::Missing { version },
            memory::Read::Fenced { seen } => Self::Fenced { seen: seen.get() },
        }
    }
}

impl Read {
    pub(super) fn map<T>(self, convert: fn(memory::Entry) -> T) -> memory::Read<T> {
        match self {
            Self::Value(entry) => {
                memory::Read::Value { version: entry.version, value: convert((*entry).into()) }
            }
            Self::Missing { version } => memory::Read::Missing { version },
            Self::Fenced { seen } => memory::Read::Fenced { seen: FencingToken::from_wire(seen) },
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum Committed {
    Applied { versions: Vec<u64>, replayed: bool, receipt: Bytes },
    Conflict { index: usize, version: u64, value: Option<Bytes> },
    Fenced { index: usize, seen: u64 },
    Reserved { index: usize },
}

impl From<memory::Committed> for Committed {
    fn from(committed: memory::Committed) -> Self {
        use memory::Committed::{Applied, Conflict, Fenced, Reserved};
        match committed {
            Applied { versions, replayed, receipt } => {
                Self::Applied { versions, replayed, receipt: Bytes(receipt) }
            }
            Conflict { index, version, value } => Self::Conflict { index, version, value: value.map(Bytes) },
            Fenced { index, seen } => Self::Fenced { index, seen: seen.get() },
            Reserved { index } => Self::Reserved { index },
        }
    }
}

impl From<Committed> for memory::Committed {
    fn from(committed: Committed) -> Self {
        use Committed::{Applied, Conflict, Fenced, Reserved};
        match committed {
            Applied { versions, replayed, receipt } => {
                Self::Applied { versions, replayed, receipt: receipt.0 }
            }
            Conflict { index, version, value } => {
                Self::Conflict { index, version, value: value.map(|value| value.0) }
            }
            Fenced { index, seen } => Self::Fenced { index, seen: FencingToken::from_wire(seen) },
            Reserved { index } => Self::Reserved { index },
        }
    }
}
