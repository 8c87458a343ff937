//! Idempotency keys for writes of values.
//!
//! A key remembers only its latest operation IDs, so a busy key could apply a late retry twice. A keyed write
//! therefore commits the value together with a [receipt](super::receipt), which remembers the ID however often
//! the value is written afterwards.

use std::time::Duration;

use redfence_proto::memory::fencing::Refusal;
use redfence_proto::memory::receipt::is_final;
use uuid::Uuid;

use super::receipt::{self, Earlier, Receipt, Record, Reply};
use crate::memory::{Committed, Operation, Put, RESERVED, Store, StoreError, checked_key};
use crate::proto::FencingToken;

/// The namespace of all digests. Never change it: stores remember them.
const DIGEST_NAMESPACE: Uuid = Uuid::from_u128(0x5b1d_3f0e_9c4a_4e0b_8a57_2f1c_7f0d_6e11);

/// Begins the outcome in a write's receipt. The request's digest and the version follow, as in a replay.
const OUTCOME_HEADER: &[u8] = br#"{"format":1}"#;

/// A caller's name for one write, with a digest of the request.
///
/// The name applies to one key of the store. It is remembered for [`RETENTION`](Self::RETENTION). After that,
/// it is still remembered while the write is among the key's last [`REMEMBERED`](crate::memory::REMEMBERED) writes,
/// up to an age of [`REMEMBERED_FOR`](crate::memory::REMEMBERED_FOR). A store without transactions gives only the
/// latter guarantee, and can neither detect a reused name nor cancel an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Idempotency {
    name: Uuid,
    request: Uuid,
    attempt: Uuid,
}

/// The result of a write with an [`Idempotency`] key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(clippy::exhaustive_enums, reason = "released")]
pub enum KeyedWrite {
    /// Applied once, now or earlier.
    Applied {
        /// The version produced; 0 for an unconditional write that is known only from an imported receipt.
        version: u64,
    },
    /// The key has another version than expected.
    Conflict {
        /// The current version.
        version: u64,
        /// The current value.
        value: Option<Vec<u8>>,
    },
    /// The store has seen a larger token, or the token is [stale](Put::under).
    Fenced {
        /// The largest token seen.
        seen: FencingToken,
    },
    /// A locked update has reserved the key.
    Reserved,
    /// This attempt was [cancelled](Idempotency::cancel).
    Cancelled,
    /// A different request was applied under this idempotency key.
    Reused,
}

impl Idempotency {
    /// How long a receipt is kept.
    pub const RETENTION: Duration = receipt::RETENTION;

    /// Creates the idempotency key `name`. `request` is any description of the write that stays the
    /// same when it is resent.
    pub fn new(name: impl AsRef<[u8]>, request: impl AsRef<[u8]>) -> Self {
        let request = Uuid::new_v5(&DIGEST_NAMESPACE, request.as_ref());
        Self { name: Uuid::new_v5(&DIGEST_NAMESPACE, name.as_ref()), request, attempt: request }
    }

    /// Distinguishes attempts at one request, such as those under different leases, so that
    /// [`cancel`](Self::cancel) stops only one of them.
    #[must_use]
    pub fn attempt(self, attempt: &[u8]) -> Self {
        Self { attempt: Uuid::new_v5(&self.request, attempt), ..self }
    }

    /// For the HTTP server: the name of a write of exactly these keys, which are sorted.
    #[doc(hidden)]
    #[must_use]
    pub fn for_keys<'a>(self, keys: impl Iterator<Item = &'a str>) -> Self {
        Self { name: keys.fold(self.name, |name, key| Uuid::new_v5(&name, key.as_bytes())), ..self }
    }

    /// Applies `put`, unless a write with this name was applied. A refusal does not use up the name.
    ///
    /// # Errors
    /// After [`StoreError::Unknown`], call it again with the same arguments.
    pub async fn commit(&self, store: &dyn Store, put: Put<'_>) -> Result<KeyedWrite, StoreError> {
        let (_, written) = self.commit_all(store, put, &[]).await?;
        Ok(written)
    }

    /// For the HTTP and MCP servers. A store with transactions also applies `others`. The index is 0 if the answer
    /// concerns `put`, and counts `others` from 1.
    #[doc(hidden)]
    pub async fn commit_all(
        &self,
        store: &dyn Store,
        put: Put<'_>,
        others: &[Put<'_>],
    ) -> Result<(usize, KeyedWrite), StoreError> {
        let (index, written, _) = self.commit_copy(store, put, others).await?;
        Ok((index, written))
    }

    /// Like [`commit_all`](Self::commit_all). The last result is whether the store has applied this copy of the write,
    /// which holds for at most one.
    #[doc(hidden)]
    pub async fn commit_copy(
        &self,
        store: &dyn Store,
        put: Put<'_>,
        others: &[Put<'_>],
    ) -> Result<(usize, KeyedWrite, bool), StoreError> {
        let answer = |index, committed| {
            let is_original = matches!(committed, Committed::Applied { replayed: false, .. });
            (index, self.interpret(committed), is_original)
        };
        if !store.capabilities().transactions {
            return Ok(answer(0, store.commit(&[put], self.operation_id()).await?));
        }
        let request = self.request.as_bytes();
        let puts: Vec<_> = others.iter().chain([&put]).map(|put| put.receipt(request).stamped()).collect();
        // Only the store knows the version that an unconditional write creates.
        let version = put.expected.map_or(0, |expected| expected.saturating_add(1));
        let outcome = [OUTCOME_HEADER, request, &version.to_be_bytes()].concat();
        let receipts = [(&self.receipt(put.key), Record::Version { request: *request, outcome })];
        Ok(match receipt::commit(store, &receipts, &puts, self.operation_id()).await? {
            Reply::Committed(committed) => answer(committed.refusing_put(others.len()), committed),
            Reply::Decided(_, outcome) => (0, self.interpret_earlier(Earlier::Decided(outcome)), false),
            Reply::Cancelled => (0, KeyedWrite::Cancelled, false),
        })
    }

    /// Returns [`Applied`](KeyedWrite::Applied) or [`Reused`](KeyedWrite::Reused) if a write of `key`
    /// with this name was applied. Writes nothing.
    ///
    /// `None` means "not applied" only within [`RETENTION`](Self::RETENTION) of the first send. After
    /// that, the outcome is unknown.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn recall(&self, store: &dyn Store, key: &str) -> Result<Option<KeyedWrite>, StoreError> {
        let write = (self.operation_id(), checked_key(key)?);
        let earlier = self.receipt(key).recall(store, Some(write)).await?;
        Ok(earlier.map(|earlier| self.interpret_earlier(earlier)))
    }

    /// Like [`recall`](Self::recall), but `None` is final: a copy of this attempt that is still in
    /// flight will be refused.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn cancel(&self, store: &dyn Store, key: &str) -> Result<Option<KeyedWrite>, StoreError> {
        let write = (self.operation_id(), checked_key(key)?);
        let earlier = self.receipt(key).cancel(store, Some(write)).await?;
        Ok(earlier.map(|earlier| self.interpret_earlier(earlier)))
    }

    pub(in crate::memory) fn operation_id(&self) -> Operation {
        Operation(self.name.as_u128())
    }

    fn receipt(&self, key: &str) -> Receipt {
        let key = format!("{RESERVED}writes/{}", Uuid::new_v5(&self.name, key.as_bytes()).simple());
        Receipt { key, attempt: self.attempt.into_bytes() }
    }

    fn interpret_earlier(&self, earlier: Earlier) -> KeyedWrite {
        match earlier {
            Earlier::Replayed(committed) => self.interpret(committed),
            Earlier::Decided(outcome) => {
                let recorded = outcome.strip_prefix(OUTCOME_HEADER);
                recorded.and_then(|recorded| self.compare(recorded)).unwrap_or(KeyedWrite::Reused)
            }
        }
    }

    fn interpret(&self, committed: Committed) -> KeyedWrite {
        // On a replay, check that the receipt is for the same request. The receipt is empty if the write was
        // applied just now, or if an earlier release applied it.
        if let Committed::Applied { receipt, .. } = &committed
            && let Some(earlier) = self.compare(receipt)
        {
            return earlier;
        }
        KeyedWrite::of(committed)
    }

    /// Interprets the digest and the version that an earlier write has recorded.
    fn compare(&self, recorded: &[u8]) -> Option<KeyedWrite> {
        let (request, version) = recorded.split_last_chunk()?;
        if request == self.request.as_bytes() {
            Some(KeyedWrite::Applied { version: u64::from_be_bytes(*version) })
        } else {
            Some(KeyedWrite::Reused)
        }
    }
}

impl KeyedWrite {
    /// For the HTTP and MCP servers: whether every copy of a write with this expected version gets the same
    /// answer. Any other refusal must be [cancelled](Idempotency::cancel) before it is reported.
    #[doc(hidden)]
    pub fn is_final(&self, expected: Option<u64>) -> bool {
        match *self {
            Self::Conflict { version, .. } => is_final(Refusal::Conflict, expected, version),
            Self::Fenced { seen } => is_final(Refusal::Fenced(seen), expected, 0),
            Self::Reserved => is_final(Refusal::Reserved, expected, 0),
            Self::Applied { .. } | Self::Cancelled | Self::Reused => true,
        }
    }

    /// The result of a commit's last put.
    pub(in crate::memory) fn of(committed: Committed) -> Self {
        match committed {
            Committed::Applied { versions, .. } => {
                Self::Applied { version: versions.last().copied().unwrap_or(0) }
            }
            Committed::Conflict { version, value, .. } => Self::Conflict { version, value },
            Committed::Fenced { seen, .. } => Self::Fenced { seen },
            Committed::Reserved { .. } => Self::Reserved,
        }
    }
}
