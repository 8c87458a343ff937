//! Checks the store keys and idempotency keys that clients send.

use redfence::memory::{RESERVED, StoreError, is_reserved, new_operation};

const MAX_NAME_BYTES: usize = 255;

/// Refuses the keys under which tasks and receipts are stored.
pub(super) fn public(key: &str) -> Result<&str, StoreError> {
    match is_reserved(key) {
        true => {
            Err(StoreError::Invalid { problem: format!("keys that begin with {RESERVED:?} are reserved") })
        }
        false => Ok(key),
    }
}

/// An idempotency key for a client that sent none.
pub(crate) fn new_name() -> String {
    format!("{:032x}", new_operation().0)
}

pub(crate) fn checked_name(name: &[u8]) -> Result<&[u8], StoreError> {
    if (1..=MAX_NAME_BYTES).contains(&name.len()) {
        return Ok(name);
    }
    Err(StoreError::Invalid { problem: format!("an idempotency key must have 1 to {MAX_NAME_BYTES} bytes") })
}
