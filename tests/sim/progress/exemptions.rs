//! The known cases in which a released lock is not granted. A sweep counts them instead of failing.

use std::collections::BTreeSet;

use redfence_proto::{Owner, Request};

use super::fleet::Fleet;
use crate::world::Host;
use crate::world::log::What;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Exemption {
    /// Only conflict values block the lock. They name no owner, so no release removes them.
    Conflict,
    /// An address led new connections to both an original and its copy, and the original took its seat back.
    /// The remaining voters are no quorum, and clients refuse a bootstrap with the superseded copy.
    SeatRetaken,
    /// The lock would be free but for keys on copies, whose owners sent their releases to the originals.
    ReleasedAtOriginal,
}

impl Exemption {
    /// `keys` has the lock's owner at each node, and `error` says why the lock was not granted.
    pub(super) fn of(fleet: &Fleet, keys: &[Option<Owner>], error: &str) -> Option<Self> {
        let blocks = |nodes: usize| nodes > fleet.spare();
        let owners = || keys.iter().flatten();
        if blocks(owners().filter(|owner| **owner != Owner::CONFLICT).count()) {
            let is_unexplained = |(node, key): &(u8, &Option<Owner>)| {
                key.is_some_and(|owner| {
                    owner != Owner::CONFLICT && !was_released_at_original(fleet, *node, owner)
                })
            };
            return (!blocks((0..).zip(keys).filter(is_unexplained).count()))
                .then_some(Self::ReleasedAtOriginal);
        }
        if blocks(owners().count()) {
            return Some(Self::Conflict);
        }
        let non_voters = fleet.servers.iter().filter(|server| !fleet.stage.world.votes(**server));
        let is_refused = blocks(non_voters.count()) && error.contains("replaced");
        (fleet.had_cached_address && is_refused && has_reclaimed_an_original(fleet))
            .then_some(Self::SeatRetaken)
    }
}

/// Whether the node's first server has read this owner's release, and its latest server has not.
fn was_released_at_original(fleet: &Fleet, node: u8, owner: Owner) -> bool {
    let reached = fleet.stage.world.log.collect(|entry| match &entry.what {
        What::Served(served) if served.call.request() == Some(Request::Release { owner }) => Some(entry.host),
        _ => None,
    });
    reached.contains(&Host::Node(node)) && !reached.contains(&Host::Node(fleet.servers[usize::from(node)]))
}

/// Whether a join has claimed an original after its vote was revoked.
fn has_reclaimed_an_original(fleet: &Fleet) -> bool {
    let requests = fleet.stage.world.log.collect(|entry| match (entry.host, &entry.what) {
        (Host::Node(server), What::Served(served)) if !fleet.servers.contains(&server) => {
            Some((server, served.call.request()?))
        }
        _ => None,
    });
    let mut revoked = BTreeSet::new();
    requests.into_iter().any(|(server, request)| {
        revoked.extend(matches!(request, Request::Forget { .. }).then_some(server));
        matches!(request, Request::Claim { .. }) && revoked.contains(&server)
    })
}
