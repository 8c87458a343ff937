//! The write path of every request with an idempotency key: values, results, budgets and tasks.
//!
//! Such a request commits its puts together with a receipt, which is an expiring reserved key. The
//! [protocol's rules](rules) say what a receipt means. Its key and its record of the outcome depend on the kind of
//! request, because servers of every release must find each other's receipts.

use std::time::Duration;

use redfence_proto::memory::fencing::Refusal;
use redfence_proto::memory::receipt::{self as rules, Attempt, Status};

use crate::memory::{Committed, Expiry, Operation, Put, Store, StoreError, new_operation};

/// How long a receipt is kept.
pub(in crate::memory) const RETENTION: Duration = Duration::from_mins(10);

/// No key reaches this version, so a write that expects it changes nothing. The store reports a replay if the
/// operation was applied earlier, and a conflict otherwise.
pub(in crate::memory) const UNREACHABLE_VERSION: u64 = i64::MAX as u64;

/// The receipt of one attempt at a request.
#[derive(Clone, Debug)]
pub(in crate::memory) struct Receipt {
    pub(in crate::memory) key: String,
    pub(in crate::memory) attempt: Attempt,
}

/// What a commit records in a receipt.
#[derive(Clone, Debug)]
pub(in crate::memory) enum Record {
    /// The outcome of a budget or task call, which its caller has computed.
    Outcome(Vec<u8>),
    /// A write of values. The store adds the new version to the digest `request`, and returns both with a replay.
    /// `outcome` answers instead in a store that has imported the receipt.
    Version { request: [u8; 16], outcome: Vec<u8> },
}

/// The reply to a commit with receipts.
pub(in crate::memory) enum Reply {
    /// No receipt was in the way. Indices and versions are those of the caller's puts.
    Committed(Committed),
    /// The receipt with this index holds the outcome of an earlier call. Nothing was written.
    Decided(usize, Vec<u8>),
    /// The attempt was cancelled. Nothing was written.
    Cancelled,
}

/// Applies `puts` and records the receipts in one transaction, unless a receipt says otherwise.
pub(in crate::memory) async fn commit(
    store: &dyn Store,
    receipts: &[(&Receipt, Record)],
    puts: &[Put<'_>],
    operation_id: Operation,
) -> Result<Reply, StoreError> {
    let recorded = receipts.iter().map(|(receipt, record)| match record {
        Record::Outcome(outcome) => receipt.put(outcome, 0),
        Record::Version { request, outcome } => receipt.put(outcome, 0).receipt(request).stamped(),
    });
    let mut all: Vec<_> = recorded.chain(puts.iter().copied()).collect();
    loop {
        match store.commit(&all, operation_id).await? {
            Committed::Conflict { index, version, value } if index < receipts.len() => {
                match rules::stored_status(value.as_deref(), &receipts[index].0.attempt) {
                    // The receipt exists but does not decide this attempt, so try again to overwrite it.
                    Status::Open => all[index].expected = Some(version),
                    Status::Decided => return Ok(Reply::Decided(index, value.unwrap_or_default())),
                    Status::Cancelled => return Ok(Reply::Cancelled),
                }
            }
            committed => {
                // A store compares tokens before versions, so this refusal says nothing about the receipts.
                if let Committed::Fenced { seen, .. } = committed
                    && rules::may_hide_outcome(Refusal::Fenced(seen))
                    && let Some(decided) = first_outcome(store, receipts).await?
                {
                    return Ok(decided);
                }
                return Ok(Reply::Committed(committed.without_first(receipts.len())));
            }
        }
    }
}

/// The outcome that an earlier call has recorded in one of the receipts.
async fn first_outcome(
    store: &dyn Store,
    receipts: &[(&Receipt, Record)],
) -> Result<Option<Reply>, StoreError> {
    for (index, (receipt, _)) in receipts.iter().enumerate() {
        if let Some(Earlier::Decided(outcome)) = receipt.recall(store, None).await? {
            return Ok(Some(Reply::Decided(index, outcome)));
        }
    }
    Ok(None)
}

/// What the store knows of the earlier copies of a request.
pub(in crate::memory) enum Earlier {
    /// One was applied under the request's operation ID, and this is the store's replay.
    Replayed(Committed),
    /// One has recorded this outcome.
    Decided(Vec<u8>),
}

/// The result of [`Receipt::find`].
enum Finding {
    /// An earlier copy has taken effect.
    Earlier(Earlier),
    /// None has. The receipt has this version and value.
    Undecided { version: u64, value: Vec<u8> },
}

/// How the store recognizes the write of a value: by its operation ID, at its receipt or at this key.
pub(in crate::memory) type ValueWrite<'a> = (Operation, &'a str);

impl Receipt {
    /// Looks for an earlier copy of the request. Writes nothing.
    pub(in crate::memory) async fn recall(
        &self,
        store: &dyn Store,
        write: Option<ValueWrite<'_>>,
    ) -> Result<Option<Earlier>, StoreError> {
        match self.find(store, write).await? {
            Finding::Earlier(earlier) => Ok(Some(earlier)),
            Finding::Undecided { .. } => Ok(None),
        }
    }

    /// Like [`recall`](Self::recall), but after `None` the store refuses every copy of this attempt.
    pub(in crate::memory) async fn cancel(
        &self,
        store: &dyn Store,
        write: Option<ValueWrite<'_>>,
    ) -> Result<Option<Earlier>, StoreError> {
        loop {
            let (version, value) = match self.find(store, write).await? {
                Finding::Undecided { version, value } => (version, value),
                Finding::Earlier(earlier) => return Ok(Some(earlier)),
            };
            if !store.capabilities().transactions || rules::status(&value, &self.attempt) != Status::Open {
                return Ok(None);
            }
            let cancelled = rules::cancel(&value, &self.attempt);
            let committed = store.commit(&[self.put(&cancelled, version)], new_operation()).await?;
            // After a conflict, look again: a copy of the request may have been applied meanwhile.
            if let Committed::Applied { .. } = committed {
                return Ok(None);
            }
        }
    }

    /// Asks the store about earlier copies, by a commit that [cannot be applied](UNREACHABLE_VERSION).
    async fn find(&self, store: &dyn Store, write: Option<ValueWrite<'_>>) -> Result<Finding, StoreError> {
        let (operation_id, value_key) = write.unzip();
        let receipt_key = store.capabilities().transactions.then_some(self.key.as_str());
        let keys = receipt_key.into_iter().chain(value_key);
        let probes: Vec<_> = keys.map(|key| Put::remove(key).expecting(UNREACHABLE_VERSION)).collect();
        Ok(match store.commit(&probes, operation_id.unwrap_or_else(new_operation)).await? {
            Committed::Conflict { version, value, .. } => {
                // Without transactions there is no receipt, and the conflict has the value of the key itself.
                let stored = if receipt_key.is_some() { value } else { None };
                let status = rules::stored_status(stored.as_deref(), &self.attempt);
                let value = stored.unwrap_or_default();
                match status {
                    Status::Decided => Finding::Earlier(Earlier::Decided(value)),
                    Status::Open | Status::Cancelled => Finding::Undecided { version, value },
                }
            }
            replay => Finding::Earlier(Earlier::Replayed(replay)),
        })
    }

    fn put<'a>(&'a self, value: &'a [u8], expected: u64) -> Put<'a> {
        Put::set(&self.key, value).expecting(expected).expiry(Expiry::After(RETENTION))
    }
}
