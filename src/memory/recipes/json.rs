//! The JSON encoding of the records of budgets and task queues.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The stored value does not have the recipe's format, so the key is used for something else.
#[derive(Debug, thiserror::Error)]
pub struct FormError {
    source: serde_json::Error,
    /// The key, if it is that of a budget.
    budget: Option<String>,
}

impl std::fmt::Display for FormError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.budget {
            None => f.write_str("the value at this key is not in this recipe's format"),
            Some(key) => write!(
                f,
                "the value at key {key:?} is not a budget that this release can read; if the key was written as \
                 an ordinary value, give the budget another name, or delete the value and open the budget again"
            ),
        }
    }
}

impl From<serde_json::Error> for FormError {
    fn from(source: serde_json::Error) -> Self {
        Self { source, budget: None }
    }
}

pub(super) fn from_json<T: DeserializeOwned>(value: &[u8]) -> Result<T, FormError> {
    Ok(serde_json::from_slice(value)?)
}

pub(super) fn to_json<T: Serialize>(value: &T) -> Result<Vec<u8>, FormError> {
    Ok(serde_json::to_vec(value)?)
}

/// Encodes a line of JSON followed by raw bytes.
pub(super) fn encode_with_payload<T: Serialize>(header: &T, payload: &[u8]) -> Result<Vec<u8>, FormError> {
    Ok([&to_json(header)?[..], b"\n", payload].concat())
}

/// The inverse of [`encode_with_payload`].
pub(super) fn decode_with_payload<T: DeserializeOwned>(value: &[u8]) -> Result<(T, Vec<u8>), FormError> {
    let mut parts = value.splitn(2, |&byte| byte == b'\n');
    Ok((from_json(parts.next().unwrap_or_default())?, parts.next().unwrap_or_default().to_vec()))
}

impl FormError {
    pub(super) fn new(problem: impl std::fmt::Display) -> Self {
        Self { source: serde::de::Error::custom(problem), budget: None }
    }

    pub(super) fn duplicate(&self) -> Self {
        Self { budget: self.budget.clone(), ..Self::new(&self.source) }
    }

    pub(super) fn of_budget(self, key: &str) -> Self {
        Self { budget: Some(key.to_owned()), ..self }
    }
}

/// The version of a stored record. A newer record is refused, since rewriting it would drop fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub(super) struct FormatVersion;

impl From<FormatVersion> for u32 {
    fn from(FormatVersion: FormatVersion) -> Self {
        1
    }
}

impl TryFrom<u32> for FormatVersion {
    type Error = String;

    fn try_from(found: u32) -> Result<Self, String> {
        match found == u32::from(Self) {
            true => Ok(Self),
            false => Err(format!("record format {found} needs a newer version of redfence")),
        }
    }
}
