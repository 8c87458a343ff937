//! A budget or task call with an idempotency key, and the form of its outcome in its receipt.

use redfence_proto::memory::receipt::OUTCOME_PREFIX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::json::{FormError, FormatVersion, decode_with_payload, encode_with_payload, to_json};
use crate::memory::RESERVED;
use crate::memory::updates::receipt::{Receipt, Record};

#[derive(Debug)]
pub(super) struct KeyedCall {
    pub(super) receipt: Receipt,
    /// The digest of the call's arguments.
    request: Uuid,
}

/// The JSON header of an outcome.
#[derive(Serialize, Deserialize)]
struct Stored<T> {
    format: FormatVersion,
    request: String,
    outcome: T,
}

impl KeyedCall {
    /// `scope` is the kind of recipe and its name.
    pub(super) fn new(
        scope: [&str; 2],
        key: &[u8],
        request: &impl Serialize,
        payload: &[u8],
    ) -> Result<Self, FormError> {
        let key = format!("{RESERVED}receipts/{}", digest(&to_json(&scope)?, key).simple());
        let request = digest(&to_json(request)?, payload);
        Ok(Self { receipt: Receipt { key, attempt: request.into_bytes() }, request })
    }

    /// As [`Idempotency::attempt`](crate::memory::Idempotency::attempt).
    pub(super) fn attempt(mut self, attempt: &[u8]) -> Self {
        self.receipt.attempt = Uuid::new_v5(&self.request, attempt).into_bytes();
        self
    }

    /// The receipt, with what the call's transaction must record in it.
    pub(super) fn record(&self, outcome: &impl Serialize) -> Result<(&Receipt, Record), FormError> {
        let stored = Stored { format: FormatVersion, request: self.request.simple().to_string(), outcome };
        let encoded = encode_with_payload(&stored, &[])?;
        debug_assert!(encoded.starts_with(OUTCOME_PREFIX));
        Ok((&self.receipt, Record::Outcome(encoded)))
    }

    /// The recorded outcome, and the payload that an older receipt holds. `None` if they belong to another request.
    pub(super) fn replay<T: DeserializeOwned>(
        &self,
        value: &[u8],
    ) -> Result<Option<(T, Vec<u8>)>, FormError> {
        let (stored, payload): (Stored<T>, _) = decode_with_payload(value)?;
        Ok((stored.request == self.request.simple().to_string()).then_some((stored.outcome, payload)))
    }
}

fn digest(json: &[u8], bytes: &[u8]) -> Uuid {
    Uuid::new_v5(&Uuid::new_v5(&Uuid::nil(), json), bytes)
}
