//! A validated commit, in the form that the built-in stores execute.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use redfence_proto::memory::fencing::{Conditions, LockToken};

use crate::memory::store::commit::ImportMetadata;
use crate::memory::store::embedding_source::ComputedEmbeddings;
use crate::memory::store::entry::micros;
use crate::memory::store::error::invalid;
use crate::memory::store::limits::MAX_TIME;
use crate::memory::store::validation::{checked_embedding, checked_key, checked_value};
use crate::memory::{
    Action, BackendId, Embeddings, Expiry, Fence, MAX_EMBEDDINGS, Operation, Put, StoreError,
};

const MAX_RECEIPT_BYTES: usize = 1024;
const MAX_TTL: Duration = Duration::from_hours(36_525 * 24);

#[derive(Clone)]
pub(in crate::memory) struct ValidatedCommit {
    pub(in crate::memory) puts: Vec<ValidatedPut>,
    pub(in crate::memory) operation_id: Operation,
    /// The lock back end that issued all fencing tokens in the commit.
    pub(in crate::memory) backend: Option<BackendId>,
    /// The dimension of all embeddings that the caller has supplied.
    pub(in crate::memory) dimension: Option<usize>,
}

#[derive(Clone)]
pub(in crate::memory) struct ValidatedPut {
    pub(in crate::memory) key: String,
    pub(in crate::memory) kind: PutKind,
    pub(in crate::memory) value: Option<Vec<u8>>,
    pub(in crate::memory) expected: Option<u64>,
    pub(in crate::memory) fence: Option<Fence>,
    /// `None` keeps the current embeddings.
    pub(in crate::memory) embeddings: Option<Vec<Vec<f32>>>,
    /// Stored after `embeddings`, which is then empty. A store without vector search drops them.
    pub(in crate::memory) computed: Option<ComputedEmbeddings>,
    pub(in crate::memory) keeps_expiry: bool,
    pub(in crate::memory) ttl: Option<i64>,
    pub(in crate::memory) receipt: Vec<u8>,
    pub(in crate::memory) stamped: bool,
    pub(in crate::memory) yields: bool,
    pub(in crate::memory) origin: ImportMetadata,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::memory) enum PutKind {
    Set,
    Remove,
    Check,
    Forget,
}

impl PutKind {
    pub(in crate::memory) const fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Remove => "remove",
            Self::Check => "check",
            Self::Forget => "forget",
        }
    }
}

impl ValidatedCommit {
    pub(in crate::memory) fn new(puts: &[Put<'_>], operation_id: Operation) -> Result<Self, StoreError> {
        let mut batch = Self { puts: Vec::new(), operation_id, backend: None, dimension: None };
        let mut keys = BTreeSet::new();
        for put in puts {
            let validated = ValidatedPut::new(put, &mut batch.dimension)?;
            if !keys.insert(put.key) {
                return Err(invalid(format!("key {:?} appears twice in one commit", put.key)));
            }
            if check_backend(batch.backend.as_ref(), put.fence)? {
                batch.backend = put.fence.map(|fence| BackendId::new(fence.backend.as_str()));
            }
            batch.puts.push(validated);
        }
        Ok(batch)
    }

    /// The most expired keys that this commit reclaims. The limit exceeds the number of keys that the commit
    /// can add, so that expired keys do not accumulate.
    pub(in crate::memory) const fn purge_limit(&self) -> usize {
        self.puts.len() + 8
    }

    /// The approximate size of the request.
    pub(in crate::memory) fn bytes(&self) -> usize {
        let size = |put: &ValidatedPut| {
            let computed = put.computed.iter().map(|computed| &computed.vectors);
            let floats: usize = put.embeddings.iter().chain(computed).flatten().map(Vec::len).sum();
            200 + put.key.len() + put.value.as_ref().map_or(0, Vec::len) + 4 * floats
        };
        self.puts.iter().map(size).sum()
    }

    /// The time that a bulk write gets in addition to the store's timeout.
    pub(in crate::memory) fn extra_time(&self) -> Duration {
        Duration::from_secs((self.puts.len() / 200 + (self.bytes() >> 20)) as u64)
    }
}

impl ValidatedPut {
    pub(in crate::memory) fn conditions(&self) -> Conditions<'_> {
        Conditions {
            fence: self.fence.as_ref().map(LockToken::from),
            expected: self.expected,
            check_only: self.kind == PutKind::Check,
            yields: self.yields,
        }
    }

    /// Validates `put`. The first embedding sets `dimension`, and later ones must match it.
    pub(in crate::memory) fn new(put: &Put<'_>, dimension: &mut Option<usize>) -> Result<Self, StoreError> {
        let key = checked_key(put.key)?.to_owned();
        let (kind, value) = match put.action {
            Action::Set(value) => (PutKind::Set, checked_value(Some(value))?),
            Action::Remove => (PutKind::Remove, None),
            Action::Check => (PutKind::Check, None),
            Action::Forget => (PutKind::Forget, None),
        };
        if put.receipt.len() > MAX_RECEIPT_BYTES {
            return Err(invalid(format!("a receipt can have at most {MAX_RECEIPT_BYTES} bytes")));
        }
        let computed = match (kind, put.source, put.embeddings) {
            (PutKind::Set | PutKind::Check, Some(source), Embeddings::Set(vectors)) => {
                let vectors = checked_embeddings(vectors, &mut None)?.to_vec();
                Some(ComputedEmbeddings { source: source.clone(), vectors })
            }
            _ => None,
        };
        let embeddings = match put.embeddings {
            _ if kind != PutKind::Set || computed.is_some() => Some(Vec::new()),
            Embeddings::Keep => None,
            Embeddings::Set(embeddings) => Some(checked_embeddings(embeddings, dimension)?.to_vec()),
        };
        let expiry = if kind == PutKind::Set { put.expiry } else { Expiry::Never };
        let mut ttl = None;
        let mut origin = put.origin;
        match expiry {
            Expiry::Never | Expiry::Keep => {}
            Expiry::After(duration) if duration.is_zero() || duration > MAX_TTL => {
                return Err(invalid("a value's TTL must be positive and at most 100 years"));
            }
            Expiry::After(duration) => ttl = Some(micros(duration)),
            Expiry::At(time) => origin.expires = Some(time.duration_since(UNIX_EPOCH).map_or(0, micros)),
        }
        if [origin.created, origin.updated, origin.expires].iter().any(|time| *time >= Some(MAX_TIME)) {
            return Err(invalid("a timestamp must be before the year 2200"));
        }
        Ok(Self {
            key,
            kind,
            value: value.map(<[u8]>::to_vec),
            expected: put.expected,
            fence: put.fence.cloned(),
            embeddings,
            computed,
            keeps_expiry: expiry == Expiry::Keep,
            ttl,
            receipt: put.receipt.to_vec(),
            stamped: put.stamped,
            yields: put.yields,
            origin,
        })
    }
}

fn checked_embeddings<'a>(
    embeddings: &'a [Vec<f32>],
    dimension: &mut Option<usize>,
) -> Result<&'a [Vec<f32>], StoreError> {
    if embeddings.len() > MAX_EMBEDDINGS {
        return Err(invalid(format!("a value can have at most {MAX_EMBEDDINGS} embeddings")));
    }
    for embedding in embeddings {
        let given = checked_embedding(embedding)?.len();
        let stored = *dimension.get_or_insert(given);
        if stored != given {
            return Err(StoreError::Dimension { stored, given });
        }
    }
    Ok(embeddings)
}

/// Fails if the fence comes from another lock back end than `stored`, since their tokens are not comparable.
/// Returns true if it is the first fence, whose back end the caller must record.
fn check_backend(stored: Option<&BackendId>, fence: Option<&Fence>) -> Result<bool, StoreError> {
    match (stored, fence) {
        (_, None) => Ok(false),
        (None, Some(_)) => Ok(true),
        (Some(stored), Some(fence)) if *stored == fence.backend => Ok(false),
        (Some(stored), Some(fence)) => {
            Err(StoreError::OtherBackend { stored: stored.clone(), shown: fence.backend.clone() })
        }
    }
}
