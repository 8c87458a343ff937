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
        self.state.lock.filter(|(value, _)| protects(*value)).map_or(0, |(_, remaining_ttl)| remaining_ttl)
    }

    /// Executes one operation on the lock.
    pub fn apply(&mut self, operation: Operation, mutants: Mutants) -> Result<Reply, Obstacle> {
        if let Operation::Release { owner } | Operation::End { owner, .. } = operation
            && let Some((value, _)) = &mut self.node.state.lock
        {
            self.conflict.release(owner, value);
        }
        apply(&mut self.node, operation, mutants)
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
        let before = self.state.record.epoch;
        let mut response = self.node.execute(command, page, mutants);
        if self.state.record.epoch.is_some_and(|epoch| before != Some(epoch)) {
            // An admission replaces the whole node record.
            let kept = self.lineage.take().filter(|_| before.is_some());
            self.lineage = lineage.or(kept);
        }
        match (command, &mut response) {
            (Command::Write { entries, .. }, Response::Written) => {
                if let Some(at) = entries.iter().rposition(is_lease) {
                    let is_conflict = entries[at].owner == Owner::CONFLICT;
                    self.conflict = if is_conflict { Owners::of(entries, at) } else { Owners::default() };
                }
            }
            (_, Response::Page(page)) => {
                if let Some(Entry { owner, remaining_ttl, .. }) = page.entries.pop_if(|entry| is_lease(entry))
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
