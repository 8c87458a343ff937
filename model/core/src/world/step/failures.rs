//! Restarts, lost data, crashes and clock jumps.

use redfence_proto::redlock::{Mode, Reply, invariants};
use redfence_proto::rejoin::Command;

use super::Stepper;
use crate::world::entries::Entries;
use crate::world::faults::Fault;
use crate::world::link::{Link, Slot, to_u8};
use crate::world::node::Node;
use crate::world::settings::{Reduction, Rejoin};
use crate::world::state::{App, Pace};

impl<const N: usize, const C: usize> Stepper<'_, N, C> {
    pub(super) fn jump_back(&mut self, node: u8) {
        self.spend_fault(Fault::JumpBack);
        let ttl = self.config.ttl.as_millis();
        let node = &mut self.state.nodes[usize::from(node)];
        node.left += to_u8(ttl);
        self.state.breaches.orphan |= invariants::no_orphan(u64::from(node.left), ttl).is_err();
    }

    /// Starts a new incarnation of a server with the node's current data.
    pub(super) fn begin_incarnation(&mut self, node: u8) {
        if self.settings.reduction < Reduction::PartialOrder {
            self.disconnect(node);
        }
        if self.settings.mode == Mode::Classic {
            return;
        }
        self.update_node(node, |node| node.restarted = true);
        // A handshake precedes any further request, so it can be part of this step.
        if self.settings.mutants.name() != Some("ungreeted-votes") {
            self.execute_joiner_command(usize::from(node), &Command::Probe);
        }
    }

    /// Breaks a node's connections: messages in flight are lost, and their senders see an error.
    fn disconnect(&mut self, node: u8) {
        let at = usize::from(node);
        for id in (0u8..).take(C) {
            for listed in (0u8..).take(N) {
                if self.state.meant(id.into(), listed.into()) != at {
                    continue;
                }
                let link = &mut self.state.links[usize::from(id)][usize::from(listed)];
                link.break_off();
                let (Slot::Asked(packet) | Slot::Answered(packet, _)) = link.slot else { continue };
                link.advance();
                self.receive(id, listed, packet, Reply::Unknown);
            }
        }
        self.state.joiners.iter_mut().for_each(|joiner| joiner.disconnect(self.settings, at));
    }

    pub(super) fn wipe(&mut self, node: u8) {
        self.spend_fault(Fault::Wipe);
        let at = usize::from(node);
        let lost = self.state.nodes[at].lost || self.state.nodes[at].high.is_some();
        let largest_counter = self.state.nodes.iter().map(|node| node.counter).max().unwrap_or(0);
        let largest_token = to_u8(self.state.issued.checked_ilog2().unwrap_or(0).into());
        self.update_node(node, |node| node.wipe());
        let node = &mut self.state.nodes[at];
        node.entries = Entries::default();
        match self.settings.rejoin {
            Rejoin::AsItIs => node.lost = lost,
            Rejoin::AsIfNew => *node = Node::member(self.settings, 0),
            Rejoin::AboveCounters => *node = Node::member(self.settings, largest_counter),
            Rejoin::AboveTokens => *node = Node::member(self.settings, largest_token),
            Rejoin::AfterSilence(ticks) => {
                *node = Node { silent: ticks, ..Node::member(self.settings, 0) };
            }
        }
    }

    pub(super) fn die(&mut self, id: u8) {
        self.spend_fault(Fault::Crash);
        let index = usize::from(id);
        let client = &mut self.state.clients[index];
        client.app = App::Dead;
        client.session = None;
        client.pace = Pace::Running;
        self.state.links[index].iter_mut().for_each(Link::forget);
        self.normalize(id);
    }
}
