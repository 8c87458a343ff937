//! Limits the size of a call over standard input. Over HTTP, `--max-body` does that.

use redfence::memory::MAX_VALUE_BYTES;
use rmcp::model::JsonObject;
use serde_json::Value;

use super::result::Refusal;
use crate::service::json_size::JsonTreeSize;

/// The most text in the arguments of one call.
const MAX_CALL_BYTES: usize = MAX_VALUE_BYTES;

/// The longest message that is read. It leaves room for escapes in a call of [`MAX_CALL_BYTES`].
pub(super) const MAX_MESSAGE_BYTES: usize = 4 * MAX_CALL_BYTES;

/// The most memory for the parsed elements of a message, apart from their texts.
const MAX_TREE_BYTES: usize = MAX_CALL_BYTES;

/// Checks a message before it is parsed.
pub(super) fn has_too_many_elements(message: &[u8]) -> bool {
    let mut tree = JsonTreeSize::default();
    tree.scan(message);
    tree.bytes > MAX_TREE_BYTES
}

pub(super) fn check(arguments: &JsonObject) -> Result<(), Refusal> {
    let bytes = field_bytes(arguments);
    if bytes <= MAX_CALL_BYTES {
        return Ok(());
    }
    let hint = format!(
        "The arguments have at least {bytes} bytes; the maximum is {MAX_CALL_BYTES}. This call did nothing. Send less."
    );
    Err(Refusal::new("rejected", hint))
}

fn field_bytes(fields: &JsonObject) -> usize {
    fields.iter().map(|(name, value)| name.len() + text_bytes(value)).sum()
}

/// A lower bound for the length of the value as JSON, however its sender has written it.
fn text_bytes(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(|item| 1 + text_bytes(item)).sum(),
        Value::Object(fields) => field_bytes(fields),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    }
}
