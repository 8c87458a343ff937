//! Checks the store keys and idempotency keys that clients send.

use redfence::memory::{RESERVED, StoreError, is_reserved, new_operation};

const MAX_IDEMPOTENCY_KEY_BYTES: usize = 255;

/// Refuses the keys under which tasks and receipts are stored.
pub(crate) fn checked_client_key(key: &str) -> Result<&str, StoreError> {
    match is_reserved(key) {
        true => {
            Err(StoreError::Invalid { problem: format!("keys that begin with {RESERVED:?} are reserved") })
        }
        false => Ok(key),
    }
}

/// An idempotency key for a client that sent none.
pub(crate) fn new_idempotency_key() -> String {
    format!("{:032x}", new_operation().0)
}

pub(crate) fn checked_idempotency_key(key: &[u8]) -> Result<&[u8], StoreError> {
    if (1..=MAX_IDEMPOTENCY_KEY_BYTES).contains(&key.len()) {
        return Ok(key);
    }
    Err(StoreError::Invalid {
        problem: format!("an idempotency key must have 1 to {MAX_IDEMPOTENCY_KEY_BYTES} bytes"),
    })
}
