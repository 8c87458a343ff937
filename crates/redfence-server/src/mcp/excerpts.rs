//! Keeps results within a model's context.

use rmcp::schemars::{self, JsonSchema};
use serde::Deserialize;
use serde_json::Value;

use super::proofs::{Text, is_cursor, position_of};

/// The default limit on all texts of one listing.
const MAX_BYTES: usize = 32 << 10;

/// A part of a long text.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct Part {
    /// The first byte to return. Pass `next_offset` unchanged to continue.
    #[serde(default)]
    offset: u64,
    /// The most bytes to return. Omit it for all.
    max_bytes: Option<u32>,
}

impl Part {
    /// Whether the caller has been shown all of `text` that precedes this part. If that is no longer so, it adds a
    /// hint to the `result`.
    pub(super) fn continues(&self, text: &Text, result: &mut Value) -> bool {
        let continues = text.is_continued_by(self.offset);
        if !continues && is_cursor(self.offset) {
            result["hint"] =
                "The text has changed since the previous part. Read it again from offset 0.".into();
        }
        continues
    }

    pub(super) fn of(&self, mut item: Value, field: &str) -> Value {
        // Four bytes hold any character, so a reader always advances.
        truncate(
            &mut item,
            field,
            usize::try_from(position_of(self.offset)).unwrap_or(usize::MAX),
            self.max_bytes.map_or(usize::MAX, |max| max.max(4) as usize),
        );
        item
    }
}

/// Drops the items whose texts exceed the limit together with the earlier ones. The first item stays, and is
/// shortened if it exceeds the limit alone. Returns whether it was.
pub(super) fn fit_page(items: &mut Vec<Value>, field: &str, max_bytes: Option<u32>) -> bool {
    let max_bytes = max_bytes.map_or(MAX_BYTES, |max| max as usize);
    let mut bytes = 0;
    let fits = |item: &&Value| {
        bytes += item[field].as_str().map_or(0, str::len);
        bytes <= max_bytes
    };
    let whole = items.iter().take_while(fits).count();
    items.truncate(whole.max(1));
    if whole > 0 {
        return false;
    }
    let Some(first) = items.first_mut() else { return false };
    truncate(first, field, 0, max_bytes);
    true
}

/// Shortens a text that the model has not asked for.
pub(super) fn excerpt(mut item: Value, field: &str) -> Value {
    truncate(&mut item, field, 0, MAX_BYTES);
    item
}

fn truncate(item: &mut Value, field: &str, offset: usize, length: usize) {
    let Some(text) = item[field].as_str() else { return };
    let bytes = text.len();
    let start = text.floor_char_boundary(offset);
    let end = text.floor_char_boundary(start.saturating_add(length));
    if end - start < bytes {
        item[field] = text[start..end].into();
        item["truncated"] = true.into();
        item["bytes"] = bytes.into();
        item["next_offset"] = (end < bytes).then_some(end).into();
    }
}
