//! Keeps a model's slip from replacing a JSON value that programs read.

use redfence::memory::{Read, StoreError};

use super::result::{Refusal, refusal_without_effect};
use super::session::Session;
use super::text::{is_json, is_meant_as_json, json_error, malformed_json_hint};
use crate::service::keys::checked_client_key;

/// A model's new value for a key.
#[derive(Clone, Copy)]
pub(super) struct NewText<'a> {
    pub(super) key: &'a str,
    pub(super) text: &'a str,
    /// Whether a text that is no JSON is stored as a JSON string.
    pub(super) json: bool,
}

impl Session {
    /// Refuses a malformed list or object in place of a valid one. Otherwise returns a hint for after the write.
    pub(super) async fn check_replaced(
        &self,
        new: NewText<'_>,
        expected: Option<u64>,
    ) -> Result<Option<String>, Refusal> {
        let key = checked_client_key(new.key).map_err(refusal_without_effect)?;
        let old = match self.service.memory.store().read(key, None).await {
            // At another version, the write meets a conflict or has been applied.
            Ok(Read::Value { value, version }) if expected.is_none_or(|expected| expected == version) => {
                value
            }
            Ok(_) | Err(StoreError::KeyLost { .. }) => Vec::new(),
            Err(error) => return Err(refusal_without_effect(error)),
        };
        let old = str::from_utf8(&old).unwrap_or_default();
        match json_error(new.text) {
            Some(error) => judge(old, new, &error),
            None => Ok(changed_kind_hint(old, new)),
        }
    }
}

/// What a JSON document is, if it is a list or an object.
fn container(document: &str) -> Option<&'static str> {
    match document.trim_start().chars().next()? {
        '[' => Some("list"),
        '{' => Some("object"),
        _ => None,
    }
}

fn changed_kind_hint(old: &str, new: NewText<'_>) -> Option<String> {
    let kind = container(old)?;
    (container(new.text) != Some(kind) && is_json(old)).then(|| replaced_hint(new.key, kind))
}

fn replaced_hint(key: &str, kind: &str) -> String {
    format!(
        "This has replaced a JSON {kind} at {key:?}, and programs expect JSON of that kind there. Unless you meant that, \
         call memory_update with the whole {kind} as JSON, and nothing around it."
    )
}

fn judge(
    old: &str,
    NewText { key, text, json }: NewText<'_>,
    error: &serde_json::Error,
) -> Result<Option<String>, Refusal> {
    let kind = match container(old) {
        _ if !is_json(old) => return Ok(malformed_json_hint(key, text, json)),
        Some(kind) => kind,
        None if json => return Ok(malformed_json_hint(key, text, json)),
        None => {
            return Ok(Some(format!(
                "Programs expect JSON at {key:?}, and cannot read this plain text. Write it again with \"json\": true."
            )));
        }
    };
    if is_meant_as_json(text) {
        let hint = format!(
            "The new value is not valid JSON ({error}), and programs expect a JSON {kind} at this key. Nothing was \
             written. Correct it, without a code fence, and call again. To store it as a text anyway, pass it as a \
             quoted JSON string."
        );
        return Err(Refusal::new("rejected", hint).with(serde_json::json!({ "key": key })));
    }
    let advice = if json { "" } else { " To keep a text, write it with \"json\": true." };
    Ok(Some(replaced_hint(key, kind) + advice))
}
