//! The lease of a task's claim. The store holds all of its state, so any server can continue it.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use redfence::memory::recipes::Claim;

/// Distinguishes a claim's lease ID from a lock's, which never contains a dot.
const PREFIX: &str = "claim.";

/// The contents of a claim's lease id. It is not secret: using it requires the right to write the queue, and
/// a client with that right can already end any claim.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ClaimId {
    pub(super) queue: String,
    /// Without its payload.
    pub(super) claim: Claim,
    pub(super) ttl: Duration,
}

impl ClaimId {
    pub(super) fn new(queue: &str, task: &str, number: u32, ttl_ms: u64) -> Self {
        let claim = Claim { task: task.to_owned(), payload: Vec::new(), number };
        Self { queue: queue.to_owned(), claim, ttl: Duration::from_millis(ttl_ms) }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX)?).ok()?;
        let (number, rest) = bytes.split_first_chunk()?;
        let (ttl_ms, names) = rest.split_first_chunk()?;
        // Neither name can contain a zero byte.
        let (queue, task) = str::from_utf8(names).ok()?.split_once('\0')?;
        Some(Self::new(queue, task, u32::from_be_bytes(*number), u64::from_be_bytes(*ttl_ms)))
    }

    pub(super) fn encode(&self) -> String {
        let Self { queue, claim: Claim { task, number, .. }, ttl } = self;
        let ttl_ms = (ttl.as_millis() as u64).to_be_bytes();
        let bytes = [&number.to_be_bytes()[..], &ttl_ms, queue.as_bytes(), b"\0", task.as_bytes()].concat();
        format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable() {
        const KNOWN_ID: &str = "claim.AAAABwAAAAAAAOpgYS9iAGMvZA";
        let id = ClaimId::new("a/b", "c/d", 7, 60_000);
        assert_eq!((id.encode().as_str(), ClaimId::parse(KNOWN_ID)), (KNOWN_ID, Some(id)));
        assert_eq!([&KNOWN_ID[6..], &KNOWN_ID[..22], "claim.!"].map(ClaimId::parse), [None, None, None]);
    }
}
