//! Finds the leases that a break is aimed at. A break of a conflict value is aimed at each of its owners.

use std::collections::BTreeMap;

use redfence_proto::Owner;
use redfence_proto::redlock::Operation;
use redfence_proto::rejoin::{Entry, Kind};
use redfence_proto::values::Ending;
use redfence_testing::call::NodeCall;

use crate::world::Host;
use crate::world::capture::ServedRequest;

#[derive(Default)]
pub(super) struct BreakTracker {
    /// For each node and lock, the owners of the conflict value that a rejoin wrote last.
    conflicts: BTreeMap<(Host, String), Vec<Owner>>,
}

impl BreakTracker {
    /// Takes each request in order, and returns the owners whose leases it breaks.
    pub(super) fn observe(&mut self, node: Host, served: &ServedRequest) -> Vec<Owner> {
        match &served.call {
            NodeCall::Write { entries, .. } => {
                entries.chunk_by(|one, next| one.kind == next.kind).for_each(|key| self.note_copy(node, key));
                Vec::new()
            }
            NodeCall::Operation(Operation::End { owner, tombstone })
                if tombstone.ending == Ending::Broken =>
            {
                let listed = self.conflicts.get(&(node, served.lock_name.clone()));
                match listed {
                    Some(listed) if *owner == Owner::CONFLICT => listed.clone(),
                    _ => vec![*owner],
                }
            }
            _ => Vec::new(),
        }
    }

    /// Takes the entries of one key.
    fn note_copy(&mut self, node: Host, entries: &[Entry]) {
        let Kind::Lease(name) = &entries[0].kind else { return };
        let copies = entries.iter().filter(|entry| entry.remaining_ttl > 0);
        let owners: Vec<_> = copies.map(|entry| entry.owner).collect();
        if owners.contains(&Owner::CONFLICT) {
            self.conflicts.insert((node, name.clone()), owners);
        } else {
            self.conflicts.remove(&(node, name.clone()));
        }
    }
}
