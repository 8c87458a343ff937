//! What a model may put in place of a stored value.

use redfence::memory::{Read, StoreError};
use serde_json::json;

use super::proofs::Text;
use super::result::{Refusal, refusal_without_effect};
use super::session::Session;
use super::text::{container, has_nan, is_json, json_error, without_nan};
use crate::service::client::Right;
use crate::service::keys::checked_client_key;

/// What a key has before a write.
pub(super) struct Stored {
    pub(super) value: Option<Vec<u8>>,
    pub(super) version: u64,
}

impl Stored {
    /// Whether a result has given this `version` together with the whole value.
    pub(super) fn is_proved_by(&self, key: &str, version: u64) -> bool {
        self.value.as_ref().is_some_and(|value| Text::new(key, self.version, value).proof() == version)
    }

    /// Checks a write of `text` that expects a version. Returns what to store, if that is not the text as given.
    pub(super) fn check_replacement(
        &self,
        key: &str,
        expected: u64,
        text: &str,
    ) -> Result<Option<Vec<u8>>, Refusal> {
        // At another version, the write meets a conflict or has been applied.
        let Some(old) = self.value.as_ref().filter(|_| self.version == expected) else { return Ok(None) };
        fit(old, text)
            .map_err(|problem| rejected(key, format!("The value of {key:?} {problem} Nothing was written.")))
    }
}

impl Session {
    pub(super) async fn stored(&self, key: &str) -> Result<Stored, Refusal> {
        let key = checked_client_key(key).map_err(refusal_without_effect)?;
        match self.service.memory.store().read(key, None).await {
            Ok(Read::Value { value, version }) => Ok(Stored { value: Some(value), version }),
            Ok(Read::Missing { version }) => Ok(Stored { value: None, version }),
            Ok(Read::Fenced { .. }) => unreachable!("the read has no fence"),
            // The write reports it.
            Err(StoreError::KeyLost { .. }) => Ok(Stored { value: None, version: 0 }),
            Err(error) => Err(refusal_without_effect(error)),
        }
    }

    /// The version that a write expects in the store, if the model has `given` this one. A caller that may read the
    /// value must prove that it was shown the whole.
    pub(super) fn version_to_expect(&self, key: &str, stored: &Stored, given: u64) -> Result<u64, Refusal> {
        if stored.is_proved_by(key, given) {
            return Ok(stored.version);
        }
        if given != stored.version {
            // The write must meet a conflict, unless it is a repetition, so it expects a version that cannot come.
            return Ok(if stored.version == 0 { i64::MAX.cast_unsigned() } else { 0 });
        }
        // No read shows a binary value, and its replacement has a refusal of its own.
        let has_text = stored.value.as_deref().is_some_and(|value| str::from_utf8(value).is_ok());
        if !has_text || !self.client.can(Right::Read, key) {
            return Ok(given);
        }
        let hint = format!(
            "This version does not come from a read of the whole value of {key:?}, and this call could delete what you \
             have not seen. Nothing was written. Use memory_edit to change a passage. Or call memory_read without \
             max_bytes, or follow each next_offset to the end, and pass the version of that last result."
        );
        Err(rejected(key, hint))
    }
}

fn rejected(key: &str, hint: String) -> Refusal {
    Refusal::new("rejected", hint).with(json!({ "key": key }))
}

/// Keeps a value readable for the programs that use it.
fn fit(old: &[u8], new: &str) -> Result<Option<Vec<u8>>, String> {
    let Ok(old) = str::from_utf8(old) else {
        return Err("is binary, and only a program can replace it. Use another key.".to_owned());
    };
    let error = if is_json(old) {
        json_error(new)
    } else if has_nan(old) {
        json_error(&without_nan(new))
    } else {
        return Ok(None);
    };
    let Some(kind) = container(old) else {
        return Ok(error.map(|_| json!(new).to_string().into_bytes()));
    };
    let problem = match error {
        None if container(new) == Some(kind) => return Ok(None),
        None => "is JSON of another kind".to_owned(),
        Some(error) => format!("is not valid JSON ({error})"),
    };
    Err(format!(
        "is a JSON {kind}, and the new one {problem}. Call again with the whole {kind} as JSON, and no text or code \
         fence around it. For other content, use memory_edit or another key."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_or_an_object_keeps_its_kind() {
        for (old, same, other) in [("[1]", " []", "{}"), ("\n{}", r#"{"a": 1}"#, "[]")] {
            assert_eq!(fit(old.as_bytes(), same), Ok(None));
            for new in [other, "prose", "", "null", "1", r#""[]""#, "[1,", "{", "Here it is: [1]"] {
                assert!(fit(old.as_bytes(), new).is_err(), "{old} by {new}");
            }
        }
    }

    #[test]
    fn other_json_stays_json_and_a_text_takes_anything() {
        for old in ["1", "null", "true", r#""a""#] {
            assert_eq!(fit(old.as_bytes(), "[x] done"), Ok(Some(br#""[x] done""#.to_vec())));
            assert_eq!(fit(old.as_bytes(), "[2]"), Ok(None));
        }
        for new in ["prose", "[]"] {
            assert_eq!(fit(b"[x] done", new), Ok(None));
            assert!(fit(b"\xff", new).is_err());
        }
    }
}
