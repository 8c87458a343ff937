//! One write of one value, safe to resend.
//!
//! A refusal must hold for every copy of the request, including one still in flight through another
//! server. An outdated version and a superseded token are permanent. Any other refusal is made permanent
//! by [`Idempotency::cancel`] before the client receives it.

use std::time::Duration;

use redfence::FencingToken;
use redfence::memory::{
    Entry, Expiry, Fence, Fetch, Idempotency, KeyedWrite, Put, Read, SharedMemory, Store, StoreError,
};

use super::embeddings::Computed;
use super::keys::checked_client_key;
use super::{Service, reservations};

/// How long a conditional write waits for a reserved key. Clients time out after 15 s.
const MAX_RESERVATION_WAIT: Duration = Duration::from_secs(5);
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// A key that a client may write.
pub(crate) struct Writer<'a> {
    pub(super) service: &'a Service,
    pub(super) memory: &'a SharedMemory,
    pub(super) key: &'a str,
    pub(super) may_read: bool,
}

/// When to write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    Always,
    Version(u64),
    Absent,
}

/// What to write. Omitted embeddings and expiry are kept under [`Condition::Version`], else cleared.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Content<'a> {
    /// `None` removes the value.
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) embeddings: Option<&'a [Vec<f32>]>,
    /// `Some(None)` never expires.
    pub(crate) ttl_ms: Option<Option<u64>>,
}

/// A client's request.
pub(crate) struct Write<'a> {
    idempotency: Idempotency,
    condition: Condition,
    content: Content<'a>,
    /// Embeddings that the handler has already computed. If the store rejects them, the write fails.
    pub(crate) computed: Option<Computed>,
    /// Shortens the wait for a reserved key.
    pub(crate) wait: Option<Duration>,
}

/// The result of a write, as far as the client may see it.
#[derive(Debug)]
pub(crate) enum WriteOutcome {
    Applied {
        version: u64,
    },
    /// The condition does not hold, or the key stayed reserved. `value` is `None` if there is none or
    /// the client may not read it.
    Conflict {
        version: u64,
        value: Option<Vec<u8>>,
        reserved: bool,
    },
    Fenced {
        seen: FencingToken,
    },
    /// The idempotency key belongs to another request.
    Reused,
}

impl<'a> Write<'a> {
    /// `lease` is not part of the request's digest, so the same request may be resent under another lease.
    pub(crate) fn new(
        idempotency_key: &[u8],
        lease: Option<&[u8]>,
        condition: Condition,
        content: Content<'a>,
    ) -> Self {
        let Content { value, embeddings, ttl_ms } = content;
        // Stores keep a digest of this encoding, so servers of all versions must agree on it.
        let shape: Option<Vec<_>> = embeddings.map(|all| all.iter().map(Vec::len).collect());
        let absent = condition == Condition::Absent;
        let head =
            serde_json::json!([condition.expected(), absent, ttl_ms.as_slice(), shape, value.is_some()]);
        let mut request = head.to_string().into_bytes();
        request.extend(embeddings.into_iter().flatten().flatten().flat_map(|number| number.to_le_bytes()));
        request.extend_from_slice(value.unwrap_or_default());
        Self {
            idempotency: Idempotency::new(idempotency_key, request).attempt(lease.unwrap_or_default()),
            condition,
            content,
            computed: None,
            wait: None,
        }
    }
}

impl<'a> Content<'a> {
    pub(super) fn put(&self, key: &'a str, condition: Condition, fence: Option<&'a Fence>) -> Put<'a> {
        let mut put = match (self.value, condition) {
            (None, _) => Put::remove(key),
            (Some(value), Condition::Version(_)) => Put::set(key, value).keeping(),
            (Some(value), _) => Put::set(key, value),
        };
        if let Some(ttl_ms) = self.ttl_ms {
            put.expiry = ttl_ms.map(Duration::from_millis).map_or(Expiry::Never, Expiry::After);
        }
        (put.fence, put.expected) = (fence, condition.expected());
        put.yields = fence.is_none() && put.expected.is_some();
        self.embeddings.map_or(put, |embeddings| put.embeddings(embeddings))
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

impl<'a> Writer<'a> {
    /// Writes through the memory of a claim, if there is one. [`StoreError::StaleClaim`] is then a
    /// permanent refusal.
    pub(crate) fn under_claim(self, claimed: Option<&'a SharedMemory>) -> Self {
        Self { memory: claimed.unwrap_or(self.memory), ..self }
    }

    /// Whether a conflict includes the current value.
    pub(crate) fn may_read(&self) -> bool {
        self.may_read
    }

    pub(crate) async fn write(
        &self,
        write: &Write<'_>,
        fence: Option<&Fence>,
    ) -> Result<WriteOutcome, StoreError> {
        let mut put = write.content.put(checked_client_key(self.key)?, write.condition, fence);
        let mut optional = None;
        if let (Some(value), None, None) = (write.content.value, write.content.embeddings, &write.computed) {
            // Read without checking the claim, because a resent write that was already applied must be
            // confirmed even after the claim has ended.
            let store = &**self.service.memory.store();
            optional =
                Box::pin(self.service.embeddings.optional(store, self.key, value, put.expected)).await?;
        }
        let mut metadata = None;
        if let Some(computed) = write.computed.as_ref().or(optional.as_ref()) {
            (put, metadata) = (put.embeddings(&computed.vectors), computed.metadata());
        }
        let clock = &self.service.clock;
        let (started, mut pause) = (clock.now(), FIRST_PAUSE);
        let max_wait = write.wait.map_or(MAX_RESERVATION_WAIT, |wait| wait.min(MAX_RESERVATION_WAIT));
        let written = loop {
            let written = match write.idempotency.commit_with(self.store(), put, metadata).await {
                Err(StoreError::Dimension { .. } | StoreError::Embedding { .. })
                    if optional.is_some() && metadata.is_some() =>
                {
                    (put, metadata) = (put.embeddings(&[]), None);
                    continue;
                }
                other => other?,
            };
            match (&written, write.condition) {
                // The value is absent, but a removed key keeps its version. Retry with that version.
                (KeyedWrite::Conflict { version, value: None }, Condition::Absent) => {
                    put.expected = Some(*version)
                }
                (KeyedWrite::Conflict { version, .. }, Condition::Version(expected))
                    if *version > expected =>
                {
                    break written;
                }
                (KeyedWrite::Reserved, _) if clock.now().since(started) < max_wait => {
                    clock.sleep(pause.min(max_wait.saturating_sub(clock.now().since(started)))).await;
                    pause = MAX_PAUSE.min(pause * 2);
                }
                (KeyedWrite::Conflict { .. } | KeyedWrite::Reserved, _) => {
                    break write.idempotency.cancel(self.store(), self.key).await?.unwrap_or(written);
                }
                _ => break written,
            }
        };
        if let (KeyedWrite::Applied { .. }, Some(fence)) = (&written, fence) {
            self.service.reservations.end(self.key, fence);
        }
        self.outcome(written).await
    }

    /// Reads the key, and reserves it until it is written, the lease is released or `lost`, or the server
    /// stops. The caller checks the right to read.
    pub(crate) async fn reserve(
        &self,
        options: Fetch<'_>,
        lost: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Read<Entry>, StoreError> {
        let key = checked_client_key(self.key)?.to_owned();
        // A classic lock has no token to reserve with.
        let Some(fence) = options.fence.cloned() else { return self.store().fetch(&key, options).await };
        let read = self.store().fetch(&key, options.reserving(reservations::TTL)).await?;
        self.service.reservations.start_renewal(key, fence, &read, lost);
        Ok(read)
    }

    /// The result of an earlier send, if one was applied.
    pub(crate) async fn recall(&self, write: &Write<'_>) -> Result<Option<WriteOutcome>, StoreError> {
        let Some(earlier) = write.idempotency.recall(self.store(), checked_client_key(self.key)?).await?
        else {
            return Ok(None);
        };
        self.outcome(earlier).await.map(Some)
    }

    /// Like [`recall`](Self::recall), but after `None` no send under this lease can be applied.
    pub(crate) async fn cancel(&self, write: &Write<'_>) -> Result<Option<WriteOutcome>, StoreError> {
        let Some(earlier) = write.idempotency.cancel(self.store(), checked_client_key(self.key)?).await?
        else {
            return Ok(None);
        };
        self.outcome(earlier).await.map(Some)
    }

    fn store(&self) -> &dyn Store {
        &**self.memory.store()
    }

    async fn outcome(&self, written: KeyedWrite) -> Result<WriteOutcome, StoreError> {
        let reserved = written == KeyedWrite::Reserved;
        let (version, value) = match written {
            KeyedWrite::Applied { version } => return Ok(WriteOutcome::Applied { version }),
            KeyedWrite::Fenced { seen } => return Ok(WriteOutcome::Fenced { seen }),
            KeyedWrite::Reused => return Ok(WriteOutcome::Reused),
            KeyedWrite::Conflict { version, value } => (version, value),
            KeyedWrite::Reserved | KeyedWrite::Cancelled => match self.store().read(self.key, None).await? {
                Read::Value { value, version } => (version, Some(value)),
                Read::Missing { version } => (version, None),
                Read::Fenced { seen } => return Ok(WriteOutcome::Fenced { seen }),
            },
        };
        Ok(WriteOutcome::Conflict { version, value: value.filter(|_| self.may_read), reserved })
    }
}
