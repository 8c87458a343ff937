//! The executable specification of a node that lists the owners of its conflict value and records its lineage, as
//! the scripts do.

use core::ops::{Deref, DerefMut};

use super::conflict::Owners;
use super::lineage::Lineage;
use super::message::{Command, Entry, Kind, Response};
use super::node::{NAME, Node};
use crate::Owner;
use crate::mutant::Mutants;
use crate::node::{NodeState, Obstacle, apply};
use crate::redlock::{Operation, Reply};

/// A [`Node`] together with its lineage and the owners of its conflict value. A bare `Node` behaves as under release 0.4.0.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Server {
    node: Node,
    /// The listed owners, which matter only while the lock key has the conflict value.
    conflict: Owners,
    lineage: Option<Lineage>,
}

impl Server {
    /// A node in this state, without other entries.
    pub fn new(state: NodeState) -> Self {
        Self { node: Node::new(state), ..Self::default() }
    }

    /// The lineage that a raise or an admission recorded last.
    pub const fn lineage(&self) -> Option<&Lineage> {
        self.lineage.as_ref()
    }

    /// The milliseconds for which the lock key protects this owner's lease.
    pub fn protection(&self, owner: Owner) -> u64 {
        let protects = |value| value == owner || (value == Owner::CONFLICT && self.conflict.contains(owner));
        match self.state.lock {
            Some((value, remaining_ttl)) if protects(value) => remaining_ttl,
            _ => 0,
        }
    }

    /// Executes one operation on the lock.
    pub fn apply(&mut self, operation: Operation, mutants: Mutants) -> Result<Reply, Obstacle> {
        let key = self.node.state.lock;
        let mut key_stays = false;
        if let Operation::Release { owner } | Operation::End { owner, .. } = operation
            && let Some((value, _)) = &mut self.node.state.lock
        {
            key_stays = self.conflict.release(owner, value);
        }
        let reply = apply(&mut self.node, operation, mutants);
        if key_stays {
            self.node.state.lock = key;
        }
        reply
    }

    /// Executes a command. A page has at most `page` keys.
    pub fn execute(&mut self, command: &Command, page: usize, mutants: Mutants) -> Response {
        self.execute_with_lineage(command, None, page, mutants)
    }

    /// Like [`execute`](Self::execute), and records `lineage` if the command raises or admits the node.
    pub fn execute_with_lineage(
        &mut self,
        command: &Command,
        lineage: Option<Lineage>,
        page: usize,
        mutants: Mutants,
    ) -> Response {
        let is_lease = |entry: &Entry| matches!(entry.kind, Kind::Lease(_));
        let epoch_before = self.state.record.epoch;
        let mut response = self.node.execute(command, page, mutants);
        let has_new_epoch = self.state.record.epoch.is_some_and(|epoch| epoch_before != Some(epoch));
        // An admission replaces the whole node record. A raise without a lineage keeps the recorded one.
        if has_new_epoch && (epoch_before.is_none() || lineage.is_some()) {
            self.lineage = lineage;
        }
        match (command, &mut response) {
            (Command::Write { entries, .. }, Response::Written) => {
                // The last lease entry has the key's value, and any before it list the owners.
                if let Some(at) = entries.iter().rposition(is_lease) {
                    let is_conflict = entries[at].owner == Owner::CONFLICT;
                    self.conflict = if is_conflict { Owners::of(entries, at) } else { Owners::default() };
                }
            }
            (_, Response::Page(page)) => {
                // The lock key is the last entry of the index. Insert its list of owners before it.
                let lease = page.entries.pop_if(|entry| is_lease(entry));
                if let Some(Entry { owner, remaining_ttl, .. }) = lease {
                    page.entries.extend(self.conflict.entries(NAME, owner, remaining_ttl));
                }
            }
            _ => {}
        }
        response
    }
}

impl Deref for Server {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut Node {
        &mut self.node
    }
}
