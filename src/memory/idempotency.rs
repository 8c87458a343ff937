//! Idempotency keys for writes of one value.
//!
//! A key remembers only its latest operation IDs, so a busy key could apply a late retry twice. A keyed write
//! therefore commits two puts under one operation ID: the value, and an expiring receipt under a reserved
//! key. The receipt remembers the ID however often the value is written afterwards. Until the write is
//! applied, the receipt's own value lists the attempts that were cancelled.

use std::time::Duration;

use uuid::Uuid;

use super::{Committed, Expiry, Operation, Put, RESERVED, Store, StoreError, checked_key, new_operation};
use crate::proto::FencingToken;

/// The namespace of all digests. Never change it: stores remember them.
const DIGEST_NAMESPACE: Uuid = Uuid::from_u128(0x5b1d_3f0e_9c4a_4e0b_8a57_2f1c_7f0d_6e11);

/// No key reaches this version, so a write that expects it changes nothing. The store reports a replay if the
/// operation was applied earlier, and a conflict otherwise.
const UNREACHABLE_VERSION: u64 = i64::MAX as u64;

/// A caller's name for one write, with a digest of the request.
///
/// The name applies to one key of the store. It is remembered for [`RETENTION`](Self::RETENTION). After that,
/// it is still remembered while the write is among the key's last [`REMEMBERED`](super::REMEMBERED) writes,
/// up to an age of [`REMEMBERED_FOR`](super::REMEMBERED_FOR). A store without transactions gives only the
/// latter guarantee, and can neither detect a reused name nor cancel an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Idempotency {
    name: Uuid,
    request: Uuid,
    attempt: Uuid,
}

/// The result of a write with an [`Idempotency`] key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyedWrite {
    /// Applied once, now or earlier.
    Applied {
        /// The version produced.
        version: u64,
    },
    /// The key has another version than expected.
    Conflict {
        /// The current version.
        version: u64,
        /// The current value.
        value: Option<Vec<u8>>,
    },
    /// The store has seen a larger token.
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
    pub const RETENTION: Duration = Duration::from_mins(10);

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

    /// Applies `put`, unless a write with this name was applied. A refusal does not use up the name.
    ///
    /// # Errors
    /// After [`StoreError::Unknown`], call it again with the same arguments.
    pub async fn commit(&self, store: &dyn Store, put: Put<'_>) -> Result<KeyedWrite, StoreError> {
        self.commit_with(store, put, None).await
    }

    /// For the HTTP and MCP servers. A store with transactions also applies `metadata`, which must have no
    /// condition.
    #[doc(hidden)]
    pub async fn commit_with(
        &self,
        store: &dyn Store,
        put: Put<'_>,
        metadata: Option<Put<'_>>,
    ) -> Result<KeyedWrite, StoreError> {
        if !store.capabilities().transactions {
            return Ok(self.interpret(store.commit(&[put], self.operation_id()).await?));
        }
        let digest = self.request.as_bytes();
        let (receipt_key, mut expected) = (self.receipt_key(put.key), 0);
        loop {
            let puts = [Some(receipt_put(&receipt_key, &[], expected)), metadata, Some(put)];
            let puts: Vec<_> = puts.into_iter().flatten().map(|put| put.receipt(digest).stamped()).collect();
            match store.commit(&puts, self.operation_id()).await? {
                Committed::Conflict { index: 0, value: Some(cancelled), .. }
                    if self.is_cancelled(&cancelled) =>
                {
                    return Ok(KeyedWrite::Cancelled);
                }
                Committed::Conflict { index: 0, version, .. } => expected = version,
                committed => return Ok(self.interpret(committed)),
            }
        }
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
        let found = self.find_earlier_write(store, key).await?;
        Ok(matches!(found, Committed::Applied { .. }).then(|| self.interpret(found)))
    }

    /// Like [`recall`](Self::recall), but `None` is final: a copy of this attempt that is still in
    /// flight will be refused.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn cancel(&self, store: &dyn Store, key: &str) -> Result<Option<KeyedWrite>, StoreError> {
        let receipt_key = self.receipt_key(key);
        loop {
            let (version, mut cancelled) = match self.find_earlier_write(store, key).await? {
                Committed::Conflict { version, value, .. } => (version, value.unwrap_or_default()),
                applied => return Ok(Some(self.interpret(applied))),
            };
            if !store.capabilities().transactions || self.is_cancelled(&cancelled) {
                return Ok(None);
            }
            cancelled.extend(self.attempt.as_bytes());
            if let Committed::Applied { .. } =
                store.commit(&[receipt_put(&receipt_key, &cancelled, version)], new_operation()).await?
            {
                return Ok(None);
            }
        }
    }

    pub(super) fn operation_id(&self) -> Operation {
        Operation(self.name.as_u128())
    }

    /// Returns the earlier result if the write was applied, or else a conflict that carries the receipt's
    /// value.
    async fn find_earlier_write(&self, store: &dyn Store, key: &str) -> Result<Committed, StoreError> {
        let receipt_key = self.receipt_key(checked_key(key)?);
        let puts = [
            Put::remove(&receipt_key).expecting(UNREACHABLE_VERSION),
            Put::remove(key).expecting(UNREACHABLE_VERSION),
        ];
        let puts = if store.capabilities().transactions { &puts[..] } else { &puts[1..] };
        store.commit(puts, self.operation_id()).await
    }

    fn receipt_key(&self, key: &str) -> String {
        format!("{RESERVED}writes/{}", Uuid::new_v5(&self.name, key.as_bytes()).simple())
    }

    fn is_cancelled(&self, cancelled: &[u8]) -> bool {
        cancelled.as_chunks().0.contains(self.attempt.as_bytes())
    }

    fn interpret(&self, committed: Committed) -> KeyedWrite {
        // On a replay, check that the receipt is for the same request. The receipt is empty if the write was
        // applied just now, or if an earlier release applied it.
        if let Committed::Applied { receipt, .. } = &committed
            && let Some((request, version)) = receipt.split_last_chunk()
        {
            if request != self.request.as_bytes() {
                return KeyedWrite::Reused;
            }
            return KeyedWrite::Applied { version: u64::from_be_bytes(*version) };
        }
        KeyedWrite::of(committed)
    }
}

impl KeyedWrite {
    /// The result of a commit's last put.
    pub(super) fn of(committed: Committed) -> Self {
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

fn receipt_put<'a>(receipt_key: &'a str, cancelled: &'a [u8], expected: u64) -> Put<'a> {
    Put::set(receipt_key, cancelled).expecting(expected).expiry(Expiry::After(Idempotency::RETENTION))
}
