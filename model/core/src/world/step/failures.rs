//! Restarts, lost data, crashes, and the acquisitions of other locks.

use redfence_proto::Ttl;
use redfence_proto::node::NodeState;
use redfence_proto::redlock::{Mode, Operation, Reply};
use redfence_proto::rejoin::Command;

use super::Stepper;
use crate::world::entries::Entries;
use crate::world::link::{Link, Slot};
use crate::world::node::{Node, apply_to_state};
use crate::world::owner::STRANGER;
use crate::world::settings::Rejoin;
use crate::world::state::{App, Pace, ids};

impl<const N: usize, const C: usize> Stepper<'_, N, C> {
    /// Starts a new incarnation of a server with the node's current data.
    pub(super) fn begin_incarnation(&mut self, node: u8) {
        // Under partial-order reduction, requests survive the restart, as through a proxy. That only adds runs.
        if !self.settings.has_partial_order() {
            self.disconnect(node);
        }
        // Plain Redlock does not notice a restart.
        if self.settings.mode == Mode::Classic {
            return;
        }
        self.update_node(node, |node| node.restarted = true);
        // A handshake precedes any further request, so it can be part of this step. One mutant omits it.
        if self.settings.mutants.name() != Some("ungreeted-votes") {
            self.execute_joiner_command(usize::from(node), &Command::Probe);
        }
    }

    /// Breaks a node's connections: messages in flight are lost, and their senders see an error.
    fn disconnect(&mut self, node: u8) {
        let at = usize::from(node);
        for id in ids(C) {
            // In some topologies, a client lists the node at another position, or twice.
            for listed in ids(N) {
                if self.state.meant(id.into(), listed.into()) != at {
                    continue;
                }
                let link = self.state.link_mut(id, listed);
                link.break_off();
                let (Slot::Asked(packet) | Slot::Answered(packet, _)) = link.slot else { continue };
                link.advance();
                // The client cannot tell whether its request was executed.
                self.receive(id, listed, packet, Reply::Unknown);
            }
        }
        for joiner in &mut self.state.joiners {
            joiner.disconnect(self.settings, at);
        }
    }

    /// The node restarts empty. The connections stay, so a request from before can still arrive.
    pub(super) fn wipe(&mut self, id: u8) {
        let before = self.state.node(id);
        let has_lost_counters = before.lost || before.high.is_some();
        let largest_counter = self.state.nodes.iter().map(|node| node.counter).max().unwrap_or(0);
        let largest_token = self.state.largest_token();
        self.update_node(id, |node| node.wipe());
        let node = self.state.node_mut(id);
        node.entries = Entries::default();
        // Only the first is the shipped rule. Scenarios show what the other ways to return would break.
        match self.settings.rejoin {
            Rejoin::AsItIs => node.lost = has_lost_counters,
            Rejoin::AsIfNew => *node = Node::member(self.settings, 0),
            Rejoin::AboveCounters => *node = Node::member(self.settings, largest_counter),
            Rejoin::AboveTokens => *node = Node::member(self.settings, largest_token),
            Rejoin::AfterSilence(ticks) => *node = Node { silent: ticks, ..Node::member(self.settings, 0) },
        }
    }

    /// The node loses its record and its counter, and keeps its lock key.
    pub(super) fn evict_record(&mut self, id: u8) {
        let had_counters = self.state.node(id).high.is_some();
        self.update_node(id, |node| *node = NodeState { lock: node.lock, ..NodeState::default() });
        let node = self.state.node_mut(id);
        node.lost |= had_counters;
        node.entries = node.entries.without_record();
    }

    /// Each node has one dump, which a save replaces.
    pub(super) fn save(&mut self, id: u8) {
        let node = *self.state.node(id);
        if let Some(saved) = &mut self.state.saved {
            saved[usize::from(id)] = node;
        }
    }

    /// The node restarts from its dump. It counts as having lost data only if its counters have grown since.
    pub(super) fn roll_back(&mut self, id: u8) {
        if let Some(saved) = &self.state.saved {
            let dump = saved[usize::from(id)];
            let node = self.state.node_mut(id);
            let lost = dump.lost || node.lost || dump.high < node.high;
            *node = Node { lost, ..dump };
        }
        self.begin_incarnation(id);
    }

    /// Acquires another lock at a node, either in the same hash slot or in the one with the largest counter.
    pub(super) fn acquire_another(&mut self, node: u8, in_same_slot: bool) {
        let mutants = self.settings.mutants;
        self.update_node(node, |node| {
            let counter = if in_same_slot { node.counter } else { node.record.high.unwrap_or(0) };
            let mut other = NodeState { counter, lock: None, ..*node };
            let grant = Operation::Acquire { owner: STRANGER, ttl: Ttl::MIN, hint: 0 };
            // Only the effect on the node matters.
            apply_to_state(&mut other, grant, mutants);
            // Always keep the record: hash slots share only its upper bound on all counters, above which a
            // joining node starts.
            node.record = other.record;
            if in_same_slot {
                node.counter = other.counter;
            }
        });
    }

    /// The client crashes. The requests that have left it can still arrive, and its keys stay until they expire.
    pub(super) fn die(&mut self, id: u8) {
        let client = self.state.client_mut(id);
        client.app = App::Dead;
        client.session = None;
        // A dead client that stayed paused could resume.
        client.pace = Pace::Running;
        self.state.links[usize::from(id)].iter_mut().for_each(Link::forget);
        self.normalize(id);
    }
}
