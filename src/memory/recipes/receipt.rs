//! The stored result of a call with an idempotency key.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::json::{FormError, FormatVersion, decode_with_payload, encode_with_payload, to_json};
use super::write::Write;
use crate::memory::RESERVED;

pub(super) struct Receipt {
    pub(super) key: String,
    request: String,
}

/// A receipt's JSON header. `request` is the digest of the call's arguments.
#[derive(Serialize, Deserialize)]
struct Stored<T> {
    format: FormatVersion,
    request: String,
    outcome: T,
}

impl Receipt {
    /// `scope` is the kind of recipe and its name.
    pub(super) fn new(
        scope: [&str; 2],
        key: &[u8],
        request: &impl Serialize,
        payload: &[u8],
    ) -> Result<Self, FormError> {
        let key = format!("{RESERVED}receipts/{}", digest(&to_json(&scope)?, key));
        Ok(Self { key, request: digest(&to_json(request)?, payload) })
    }

    /// The write that records the outcome. It conflicts if the key was used before.
    pub(super) fn record(&self, outcome: &impl Serialize, payload: &[u8]) -> Result<Write, FormError> {
        let stored = Stored { format: FormatVersion, request: self.request.clone(), outcome };
        Ok(Write::receipt(self.key.clone(), encode_with_payload(&stored, payload)?))
    }

    /// The recorded outcome and payload, or `None` if they belong to a different request.
    pub(super) fn replay<T: DeserializeOwned>(
        &self,
        value: &[u8],
    ) -> Result<Option<(T, Vec<u8>)>, FormError> {
        let (stored, payload): (Stored<T>, _) = decode_with_payload(value)?;
        Ok((stored.request == self.request).then_some((stored.outcome, payload)))
    }
}

fn digest(json: &[u8], bytes: &[u8]) -> String {
    Uuid::new_v5(&Uuid::new_v5(&Uuid::nil(), json), bytes).simple().to_string()
}
