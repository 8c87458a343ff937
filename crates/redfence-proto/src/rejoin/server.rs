//! The executable specification of a node that lists the owners of its conflict value, as the scripts do.

use core::ops::{Deref, DerefMut};

use super::conflict::Owners;
use super::message::{Command, Entry, Kind, Response};
use super::node::{NAME, Node};
use crate::mutant::Mutants;
use crate::node::{NodeState, Obstacle, perform};
use crate::{Operation, Owner, Reply};

/// A [`Node`] together with the owners of its conflict value. A bare `Node` behaves as under release 0.4.0.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Server {
    node: Node,
    /// The listed owners, which matter only while the lock key has the conflict value.
    conflict: Owners,
}

impl Server {
    /// A node in this state, without other entries.
    pub fn new(state: NodeState) -> Self {
        Self { node: Node::new(state), conflict: Owners::default() }
    }

    /// The milliseconds for which the lock key protects this owner's lease.
    pub fn protection(&self, owner: Owner) -> u64 {
        let protects = |value| value == owner || (value == Owner::CONFLICT && self.conflict.contains(owner));
        self.state.lock.filter(|(value, _)| protects(*value)).map_or(0, |(_, remaining_ttl)| remaining_ttl)
    }

    /// Executes one operation on the lock.
    pub fn perform(&mut self, operation: Operation, mutants: Mutants) -> Result<Reply, Obstacle> {
        if let Some((value, _)) = &mut self.node.state.lock {
            self.conflict.apply(operation, value);
        }
        perform(&mut self.node, operation, mutants)
    }

    /// Executes a command. A page has at most `page` keys.
    pub fn execute(&mut self, command: &Command, page: usize, mutants: Mutants) -> Response {
        let is_lease = |entry: &Entry| matches!(entry.kind, Kind::Lease(_));
        let mut response = self.node.execute(command, page, mutants);
        match (command, &mut response) {
            (Command::Write { entries, .. }, Response::Written) => {
                if let Some(at) = entries.iter().rposition(is_lease) {
                    let is_conflict = entries[at].owner == Owner::CONFLICT;
                    self.conflict = if is_conflict { Owners::of(entries, at) } else { Owners::default() };
                }
            }
            (_, Response::Page(page)) => {
                if let Some(Entry { owner, life: remaining_ttl, .. }) =
                    page.entries.pop_if(|entry| is_lease(entry))
                {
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
