//! Which node each server counts for, so that one that two addresses reach has one vote.

use std::time::Duration;

use crate::proto::Timestamp;

/// For how many node timeouts a node keeps a server that it has left. No round lasts as long, so none counts a
/// reply from before the move together with another node's from after it.
const KEPT_FOR: u32 = 5;

#[derive(Default)]
pub(crate) struct Incarnations(Vec<Claim>);

struct Claim {
    address: String,
    incarnation: String,
    /// Set once the address has led elsewhere.
    until: Option<Timestamp>,
}

impl Incarnations {
    /// Notes where an address leads. Returns the other address that already has this server.
    pub(super) fn claim(
        &mut self,
        address: &str,
        incarnation: &str,
        now: Timestamp,
        node_timeout: Duration,
    ) -> Option<String> {
        self.0.retain(|claim| claim.until.is_none_or(|until| now < until));
        for own in self.0.iter_mut().filter(|claim| claim.address == address) {
            own.until =
                (own.incarnation != incarnation).then(|| own.until.unwrap_or(now + node_timeout * KEPT_FOR));
        }
        if let Some(claim) = self.0.iter().find(|claim| claim.incarnation == incarnation) {
            return (claim.address != address).then(|| claim.address.clone());
        }
        self.0.push(Claim { address: address.to_owned(), incarnation: incarnation.to_owned(), until: None });
        None
    }

    /// Whether another address leads to this server.
    pub(super) fn is_taken(&self, address: &str, incarnation: &str) -> bool {
        self.0.iter().any(|claim| {
            claim.incarnation == incarnation && claim.address != address && claim.until.is_none()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_passes_to_another_address_only_after_every_round_has_ended() {
        let (mut all, second) = (Incarnations::default(), Duration::from_secs(1));
        let mut claim =
            |address, server, at: u32| all.claim(address, server, Timestamp::ORIGIN + second * at, second);
        assert_eq!([claim("a", "s", 0), claim("a", "s", 1)], [None, None]);
        assert_eq!(claim("b", "s", 10).as_deref(), Some("a"));
        assert_eq!([claim("a", "t", 10), claim("a", "t", 14)], [None, None]);
        assert_eq!(claim("b", "s", 14).as_deref(), Some("a"));
        assert_eq!(claim("b", "s", 15), None);
    }
}
