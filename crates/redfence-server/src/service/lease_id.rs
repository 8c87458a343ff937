//! Lease ids that any server can verify without a shared secret.
//!
//! An id states the lock name, token and limits, and signs them and the client's name with HMAC-SHA-256. The
//! key is the lock's owner value: at least 84 random bits that are stored on the nodes and never shown to
//! clients. When the lock ends, the key disappears with it.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use redfence::{FencingToken, Owner};
use ring::hmac;
use subtle::ConstantTimeEq;

/// The first byte. Servers of different releases read each other's ids.
const FORMAT: u8 = 1;

pub(crate) type Signature = [u8; 16];

/// The signed contents of a lease ID.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LeasePayload {
    pub(crate) lock_name: String,
    pub(crate) token: FencingToken,
    pub(crate) ttl: Duration,
    /// The end of the maximum hold, since 1970.
    pub(crate) hold_until: Duration,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LeaseId {
    /// Untrusted until [`is_signed_by`](Self::is_signed_by) succeeds.
    pub(crate) payload: LeasePayload,
    pub(crate) signature: Signature,
}

impl LeasePayload {
    pub(crate) fn sign(self, owner: Owner, client: &str) -> LeaseId {
        LeaseId { signature: self.signature(owner, client), payload: self }
    }

    fn signature(&self, owner: Owner, client: &str) -> Signature {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &owner.to_bits().to_be_bytes());
        let length = (client.len() as u64).to_be_bytes();
        let digest = hmac::sign(&key, &[&length[..], client.as_bytes(), &self.bytes()].concat());
        std::array::from_fn(|at| digest.as_ref()[at])
    }

    fn bytes(&self) -> Vec<u8> {
        let numbers = [self.token.get(), self.ttl.as_millis() as u64, self.hold_until.as_millis() as u64];
        [&[FORMAT][..], numbers.map(u64::to_be_bytes).as_flattened(), self.lock_name.as_bytes()].concat()
    }
}

impl LeaseId {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        let (rest, signature) = bytes.strip_prefix(&[FORMAT])?.split_last_chunk()?;
        let (token, rest) = rest.split_first_chunk()?;
        let (ttl, rest) = rest.split_first_chunk()?;
        let (hold_until, lock_name) = rest.split_first_chunk()?;
        let payload = LeasePayload {
            lock_name: String::from_utf8(lock_name.to_vec()).ok()?,
            token: FencingToken::from_wire(u64::from_be_bytes(*token)),
            ttl: Duration::from_millis(u64::from_be_bytes(*ttl)),
            hold_until: Duration::from_millis(u64::from_be_bytes(*hold_until)),
        };
        Some(Self { payload, signature: *signature })
    }

    pub(crate) fn encode(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode([&self.payload.bytes()[..], &self.signature].concat())
    }

    pub(crate) fn is_signed_by(&self, owner: Owner, client: &str) -> bool {
        self.payload.signature(owner, client)[..].ct_eq(&self.signature[..]).into()
    }
}

/// Whether an owner value found on the nodes is secret enough to be the HMAC key. This excludes two kinds of
/// value that a client could know: an application's own data, and the constant that a rejoin writes when the
/// nodes disagree about the owner.
pub(crate) fn is_secret(owner: Owner) -> bool {
    owner.mark().is_some() && owner != Owner::CONFLICT
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Computed with Python's `hmac` module.
    const KNOWN_ID: &str = "AQAAAAAAAAAHAAAAAAAAJxAAAAGjGFxQAGEvYnEFDTS5s8mNUBOsLrptHT4";

    #[test]
    fn the_format_is_stable_and_bound_to_owner_and_client() {
        let (owner, token) = (Owner::from_bits(5), FencingToken::from_wire(7));
        let (ttl, hold_until) = (Duration::from_secs(10), Duration::from_secs(1_800_000_000));
        let id = LeasePayload { lock_name: "a/b".to_owned(), token, ttl, hold_until }.sign(owner, "planner");
        assert_eq!((id.encode().as_str(), LeaseId::parse(KNOWN_ID).as_ref()), (KNOWN_ID, Some(&id)));
        assert!(id.is_signed_by(owner, "planner"));
        assert!(!id.is_signed_by(owner, "reader") && !id.is_signed_by(Owner::from_bits(6), "planner"));
    }

    #[test]
    fn guessable_owner_values_are_not_used_as_keys() {
        let unmarked = Owner::from_bits(5);
        assert!(is_secret(unmarked.marked(redfence::Mode::Fenced)));
        assert!(!is_secret(unmarked) && !is_secret(Owner::CONFLICT));
    }
}
