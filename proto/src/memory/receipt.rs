//! Receipts, which give all copies of a request the same result.
//!
//! A receipt is a key that the request's commit writes too, at the version that it has last seen there. A refusal
//! that [is not final](is_final) is made so by adding the attempt to the receipt: every copy in flight then meets a
//! conflict, and learns its [`status`].

use super::fencing::Refusal;

/// How a receipt begins if it holds the outcome of a call. No list of attempts does, since each is a version 5 UUID.
pub const OUTCOME_PREFIX: &[u8] = br#"{"format":"#;

/// Identifies one request under one lease. A cancellation leaves the idempotency key usable for other attempts.
pub type Attempt = [u8; 16];

/// What a receipt says about an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Status {
    /// The attempt may be committed, or cancelled, at this version of the receipt.
    Open,
    /// The attempt was cancelled, and must be refused.
    Cancelled,
    /// The receipt holds the outcome of an earlier call with this idempotency key.
    Decided,
}

/// Interprets the value of a receipt, which is empty if there is none.
///
/// The operation ID of a write of values is its idempotency key, so the store reports a replay before it compares
/// any version. Its outcome is read only after an import, which brings receipts but no operation IDs.
pub fn status(receipt: &[u8], attempt: &Attempt) -> Status {
    if receipt.starts_with(OUTCOME_PREFIX) {
        return Status::Decided;
    }
    let (cancelled_attempts, _) = receipt.as_chunks();
    if cancelled_attempts.contains(attempt) { Status::Cancelled } else { Status::Open }
}

/// Like [`status`], for a receipt that may be missing. Up to release 0.6.0, an applied write left an empty one.
#[doc(hidden)]
pub fn stored_status(receipt: Option<&[u8]>, attempt: &Attempt) -> Status {
    match receipt {
        Some([]) => Status::Decided,
        _ => status(receipt.unwrap_or_default(), attempt),
    }
}

/// The value that replaces a receipt to cancel an [open](Status::Open) attempt.
pub fn cancel(receipt: &[u8], attempt: &Attempt) -> Vec<u8> {
    debug_assert_eq!(status(receipt, attempt), Status::Open);
    [receipt, attempt].concat()
}

/// Whether the store will refuse every later copy of a write that expected this version of a key, and was refused
/// at `version`. Marks and versions only grow, but a reservation ends, and a future version can be reached.
pub fn is_final(refusal: Refusal, expected: Option<u64>, version: u64) -> bool {
    match refusal {
        Refusal::Fenced(_) => true,
        Refusal::Conflict => expected.is_some_and(|expected| expected < version),
        Refusal::Reserved => false,
    }
}

/// Whether the receipt may hold an outcome despite this refusal of another key, and so must be read. A store compares
/// every token of a commit before any version, including that of the receipt.
pub const fn may_hide_outcome(refusal: Refusal) -> bool {
    matches!(refusal, Refusal::Fenced(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancellation_stops_only_its_attempt() {
        let receipt = cancel(&cancel(&[], &[1; 16]), &[2; 16]);
        let statuses = [1, 2, 3].map(|byte| status(&receipt, &[byte; 16]));
        assert_eq!(statuses, [Status::Cancelled, Status::Cancelled, Status::Open]);
        assert_eq!(status(br#"{"format":1}"#, &[1; 16]), Status::Decided);
    }

    #[test]
    fn an_outcome_does_not_begin_like_a_version_5_uuid() {
        assert_ne!(OUTCOME_PREFIX[6] >> 4, 5);
    }
}
