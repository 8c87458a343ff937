//! What a client writes to one key, and under which condition.

use std::time::Duration;

use redfence::memory::recipes::Passage;
use redfence::memory::{Expiry, Put};

/// When to write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    Always,
    Version(u64),
    Absent,
}

/// What a write keeps of the text that it erases.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Kept<'a> {
    #[default]
    Nothing,
    Value,
    Passage(Passage<'a>),
}

/// What to write. Omitted embeddings and expiry are kept under [`Condition::Version`] or a read version, else cleared.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Content<'a> {
    /// `None` removes the value.
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) embeddings: Option<&'a [Vec<f32>]>,
    /// `Some(None)` never expires.
    pub(crate) ttl_ms: Option<Option<u64>>,
    /// It needs a version, and is no part of the request's digest.
    pub(crate) kept: Kept<'a>,
    /// Stands for the other fields in the request's digest, if the server has looked those up.
    pub(crate) identity: Option<&'a [u8]>,
}

impl<'a> Content<'a> {
    pub(super) fn put(&self, key: &'a str, condition: Condition) -> Put<'a> {
        let mut put = match (self.value, condition) {
            (None, _) => Put::remove(key),
            (Some(value), Condition::Version(_)) => Put::set(key, value).keeping(),
            (Some(value), _) => Put::set(key, value),
        };
        if let Some(ttl_ms) = self.ttl_ms {
            put.expiry = ttl_ms.map(Duration::from_millis).map_or(Expiry::Never, Expiry::After);
        }
        put.expected = condition.expected();
        self.embeddings.map_or(put, |embeddings| put.embeddings(embeddings))
    }

    /// Describes the write for its idempotency key. Stores keep a digest of this encoding, so servers of all
    /// versions must agree on it.
    pub(super) fn request(&self, condition: Condition) -> Vec<u8> {
        if let Some(identity) = self.identity {
            return [identity, &condition.expected().unwrap_or(0).to_be_bytes()].concat();
        }
        let Self { value, embeddings, ttl_ms, .. } = *self;
        let shape: Option<Vec<_>> = embeddings.map(|all| all.iter().map(Vec::len).collect());
        let absent = condition == Condition::Absent;
        let head =
            serde_json::json!([condition.expected(), absent, ttl_ms.as_slice(), shape, value.is_some()]);
        let mut request = head.to_string().into_bytes();
        request.extend(embeddings.into_iter().flatten().flatten().flat_map(|number| number.to_le_bytes()));
        request.extend_from_slice(value.unwrap_or_default());
        request
    }
}

impl Condition {
    /// The version to try first.
    fn expected(self) -> Option<u64> {
        match self {
            Self::Always => None,
            Self::Version(version) => Some(version),
            Self::Absent => Some(0),
        }
    }
}
