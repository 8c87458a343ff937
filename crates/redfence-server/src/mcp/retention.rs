//! The limit on tool results that HTTP sessions keep, so that a client can resume a broken stream.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::Semaphore;

use super::result::Refusal;

/// How long a result is kept.
pub(super) const RESULT_TTL: Duration = Duration::from_secs(10);

/// Smaller results are not counted.
const MAX_UNCOUNTED_BYTES: usize = 16 << 10;

/// A result is sent as text and as a structure, and the cache has both again.
const COPIES_PER_RESULT: usize = 4;

/// A budget in bytes that clones share.
#[derive(Clone)]
pub(crate) struct ResultBudget {
    limit: usize,
    free: Arc<Semaphore>,
}

impl ResultBudget {
    pub(crate) fn new(limit: usize) -> Self {
        let limit = limit.min(Semaphore::MAX_PERMITS).min(u32::MAX as usize);
        Self { limit, free: Arc::new(Semaphore::new(limit)) }
    }

    /// Counts a result for as long as it is kept, or replaces it with a refusal.
    pub(super) fn admit(&self, result: Result<Value, Refusal>) -> Result<Value, Refusal> {
        let size = encoded_size(result.as_ref().unwrap_or_else(Refusal::details));
        if size <= MAX_UNCOUNTED_BYTES {
            return result;
        }
        if size > self.limit / COPIES_PER_RESULT {
            return Err(Refusal::new(
                "rejected",
                "The result is too large for a tool. Trying again does not help.",
            ));
        }
        let Ok(share) = Arc::clone(&self.free).try_acquire_many_owned((size * COPIES_PER_RESULT) as u32)
        else {
            let hint = "The server has no room for this large result now. Try again later.";
            return Err(Refusal::new("unavailable", hint).retry_after(RESULT_TTL.as_secs()));
        };
        tokio::spawn(async move {
            tokio::time::sleep(RESULT_TTL).await;
            drop(share);
        });
        result
    }
}

/// Estimates the length as JSON.
fn encoded_size(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() + 5 * text.bytes().filter(u8::is_ascii_control).count(),
        Value::Array(items) => items.iter().map(encoded_size).sum(),
        Value::Object(fields) => fields.iter().map(|(name, value)| name.len() + encoded_size(value)).sum(),
        _ => 8,
    }
}
