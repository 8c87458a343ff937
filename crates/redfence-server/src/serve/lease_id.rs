//! Lease ids that any server can verify without a shared secret.
//!
//! An id states the lease's terms, and authenticates them and the client's name with HMAC-SHA-256. The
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

pub(super) type Tag = [u8; 16];

/// What a client was granted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Claims {
    pub(super) resource: String,
    pub(super) token: FencingToken,
    pub(super) ttl: Duration,
    /// The end of the maximum hold, since 1970.
    pub(super) hold_until: Duration,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct LeaseId {
    /// Untrusted until [`is_sealed_by`](Self::is_sealed_by) succeeds.
    pub(super) claims: Claims,
    pub(super) tag: Tag,
}

impl Claims {
    pub(super) fn seal(self, owner: Owner, client: &str) -> LeaseId {
        LeaseId { tag: self.tag(owner, client), claims: self }
    }

    fn tag(&self, owner: Owner, client: &str) -> Tag {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &owner.to_bits().to_be_bytes());
        let length = (client.len() as u64).to_be_bytes();
        let digest = hmac::sign(&key, &[&length[..], client.as_bytes(), &self.bytes()].concat());
        std::array::from_fn(|at| digest.as_ref()[at])
    }

    fn bytes(&self) -> Vec<u8> {
        let numbers = [self.token.get(), self.ttl.as_millis() as u64, self.hold_until.as_millis() as u64];
        [&[FORMAT][..], numbers.map(u64::to_be_bytes).as_flattened(), self.resource.as_bytes()].concat()
    }
}

impl LeaseId {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        let (rest, tag) = bytes.strip_prefix(&[FORMAT])?.split_last_chunk()?;
        let (token, rest) = rest.split_first_chunk()?;
        let (ttl, rest) = rest.split_first_chunk()?;
        let (hold_until, resource) = rest.split_first_chunk()?;
        let claims = Claims {
            resource: String::from_utf8(resource.to_vec()).ok()?,
            token: FencingToken::from_wire(u64::from_be_bytes(*token)),
            ttl: Duration::from_millis(u64::from_be_bytes(*ttl)),
            hold_until: Duration::from_millis(u64::from_be_bytes(*hold_until)),
        };
        Some(Self { claims, tag: *tag })
    }

    pub(super) fn encode(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode([&self.claims.bytes()[..], &self.tag].concat())
    }

    pub(super) fn is_sealed_by(&self, owner: Owner, client: &str) -> bool {
        self.claims.tag(owner, client)[..].ct_eq(&self.tag[..]).into()
    }
}

/// Whether a value found on the nodes can serve as a key. Clients may know an application's data, and
/// the value that recovery writes for a conflict.
pub(super) fn is_secret(owner: Owner) -> bool {
    owner.mark().is_some() && owner != Owner::CONFLICT
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Computed with Python's `hmac` module.
    const KNOWN: &str = "AQAAAAAAAAAHAAAAAAAAJxAAAAGjGFxQAGEvYnEFDTS5s8mNUBOsLrptHT4";

    #[test]
    fn the_format_is_stable_and_bound_to_owner_and_client() {
        let (owner, token) = (Owner::from_bits(5), FencingToken::from_wire(7));
        let (ttl, hold_until) = (Duration::from_secs(10), Duration::from_secs(1_800_000_000));
        let id = Claims { resource: "a/b".to_owned(), token, ttl, hold_until }.seal(owner, "planner");
        assert_eq!((id.encode().as_str(), LeaseId::parse(KNOWN).as_ref()), (KNOWN, Some(&id)));
        assert!(id.is_sealed_by(owner, "planner"));
        assert!(!id.is_sealed_by(owner, "reader") && !id.is_sealed_by(Owner::from_bits(6), "planner"));
    }

    #[test]
    fn guessable_values_are_no_keys() {
        let unmarked = Owner::from_bits(5);
        assert!(is_secret(unmarked.marked(redfence::Mode::Fenced)));
        assert!(!is_secret(unmarked) && !is_secret(Owner::CONFLICT));
    }
}
