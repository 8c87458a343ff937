//! Carries the requests and replies of clients and joiners.

use redfence_proto::NodeId;
use redfence_proto::redlock::{Input, Reply, invariants};
use redfence_proto::rejoin::{Command, Response};

use super::{Stepper, signer};
use crate::world::action::JoinerAction;
use crate::world::faults::Fault;
use crate::world::link::{Answer, Ask, Packet, Slot};
use crate::world::node::{NO_TTL, Node};
use crate::world::owner::Signer;
use crate::world::settings::{Reduction, Settings};
use crate::world::state::Pace;

impl<const N: usize, const C: usize> Stepper<'_, N, C> {
    pub(super) fn execute(&mut self, id: u8, node: u8, early: u8) {
        let (index, at) = (usize::from(id), usize::from(node));
        let Slot::Asked(packet) = self.state.links[index][at].slot else { return };
        let reply = self.execute_at_node(id, at, packet, early);
        let link = &mut self.state.links[index][at];
        link.slot = Slot::Answered(packet, Answer::new(reply));
        self.normalize(id);
    }

    /// Executes a request at a node.
    fn execute_at_node(&mut self, id: u8, at: usize, packet: Packet, early: u8) -> Reply {
        let (sender, Settings { mode, .. }) = (signer(self.settings, id, packet.attempt), *self.settings);
        let at = self.state.meant(usize::from(id), at);
        let node = &mut self.state.nodes[at];
        if node.signer == Signer::ANYBODY && packet.ask == Ask::Confirm {
            node.signer = sender;
        }
        let key_owner = |node: &Node| node.signer.is_somebody().then(|| node.signer.owner());
        let (before, previous_ttl) = (key_owner(node), if node.signer == sender { node.left } else { 1 });
        let operation = packet.operation(sender.owner(), mode, self.config.ttl);
        let reply = node.perform(self.settings, operation);
        let safe = invariants::operation_safety(operation, before, key_owner(node));
        self.state.breaches.release |= safe.is_err();
        if let (Reply::Vote(_), Ask::Grant, Some(takeovers)) = (reply, packet.ask, &mut self.state.takeovers)
        {
            takeovers.granted(at, Signer::new(id, packet.attempt));
        }
        let sets_ttl = matches!(packet.ask, Ask::Grant | Ask::Restore | Ask::Extend) && !packet.is_check();
        if matches!(reply, Reply::Vote(_) | Reply::Held { .. } | Reply::Extended) && sets_ttl {
            node.left = node.left.saturating_sub(early).max(previous_ttl.min(node.left));
            if self.settings.two_steps {
                node.left = NO_TTL;
            }
        }
        reply
    }

    pub(super) fn join(&mut self, id: u8, action: JoinerAction) {
        let (index, settings) = (usize::from(id), self.settings);
        let joiner = &mut self.state.joiners[index];
        match action {
            JoinerAction::Begin => joiner.begin(settings),
            JoinerAction::Ask(node) => self.deliver_joiner_request(index, node),
            JoinerAction::Look => {
                let probed = (0u8..).take(N).filter(|&node| joiner.call(usize::from(node)).is_some());
                probed
                    .collect::<Vec<_>>()
                    .into_iter()
                    .for_each(|node| self.deliver_joiner_request(index, node));
            }
            JoinerAction::AskTwice(node) => {
                joiner.repeat(usize::from(node));
                self.spend_fault(Fault::JoinerRepeat);
                self.deliver_joiner_request(index, node);
            }
            JoinerAction::GiveUp(node) => {
                joiner.give_up(settings, usize::from(node));
                self.spend_fault(Fault::JoinerLoss);
            }
            JoinerAction::ArriveLate(node) => {
                let at = usize::from(node);
                if let Some(command) = joiner.take_stale(at) {
                    self.execute_joiner_command(at, &command);
                }
            }
            JoinerAction::Die => {
                joiner.die();
                self.spend_fault(Fault::JoinerCrash);
            }
        }
    }

    fn deliver_joiner_request(&mut self, joiner: usize, node: u8) {
        let at = usize::from(node);
        let Some(command) = self.state.joiners[joiner].call(at).cloned() else { return };
        let response = self.execute_joiner_command(at, &command);
        if self.settings.roll_call && self.state.clients.iter().any(|client| client.in_validity()) {
            self.state.joiners[joiner].note_holder();
        }
        self.state.joiners[joiner].receive(self.settings, at, response);
    }

    pub(super) fn execute_joiner_command(&mut self, at: usize, command: &Command) -> Response {
        let node = &mut self.state.nodes[at];
        let had_vote = node.epoch > 0;
        let response = node.obey(self.settings, command);
        if self.settings.abstracts_copies() && !had_vote && node.epoch > 0 {
            (node.signer, node.left) = (Signer::ANYBODY, 1);
        }
        response
    }

    pub(super) fn refuse(&mut self, id: u8, node: u8) {
        let link = &mut self.state.links[usize::from(id)][usize::from(node)];
        let Slot::Asked(packet) = link.slot else { return };
        link.slot = Slot::Answered(packet, Answer::Refused);
        self.normalize(id);
    }

    pub(super) fn deliver(&mut self, id: u8, node: u8) {
        let link = &mut self.state.links[usize::from(id)][usize::from(node)];
        let Slot::Answered(packet, answer) = link.slot else { return };
        link.advance();
        let pace = std::mem::take(&mut self.state.clients[usize::from(id)].pace);
        self.receive(id, node, packet, answer.reply());
        if pace != Pace::Running {
            self.wake(id);
        }
    }

    pub(super) fn receive(&mut self, id: u8, node: u8, packet: Packet, reply: Reply) {
        if self.listens(usize::from(id), packet.attempt) {
            if reply == Reply::Tombstone && self.settings.is_agent(id.into()) && self.is_release_under_way() {
                self.handle_input(id, Input::ReleaseUnderWay(true));
            }
            let node = NodeId::new(usize::from(node));
            self.handle_input(id, Input::Reply { node, round: packet.round(), reply });
        }
    }

    pub(super) fn give_up(&mut self, id: u8, node: u8) {
        self.spend_fault(Fault::Loss);
        let link = &mut self.state.links[usize::from(id)][usize::from(node)];
        let packet = match link.slot {
            Slot::Idle => return,
            Slot::Answered(packet, _) => packet,
            Slot::Asked(packet) => {
                link.delay(packet);
                packet
            }
        };
        link.advance();
        self.receive(id, node, packet, Reply::Unknown);
    }

    pub(super) fn repeat(&mut self, id: u8, node: u8) {
        self.spend_fault(Fault::Repeat);
        let link = &mut self.state.links[usize::from(id)][usize::from(node)];
        if let Slot::Answered(packet, _) = link.slot {
            link.delay(packet);
        }
    }

    pub(super) fn execute_late(&mut self, id: u8, node: u8, number: u8) {
        let at = usize::from(node);
        let reduced = self.settings.reduction >= Reduction::PartialOrder;
        if let Some(packet) = self.state.links[usize::from(id)][at].take_late(number.into()) {
            if reduced && packet.ask == Ask::Grant {
                self.update_node(node, |node| node.expire());
            }
            self.execute_at_node(id, at, packet, 0);
        }
        if reduced {
            (0u8..).take(C).for_each(|id| self.prune_confirms_and_keys(id));
        }
    }
}
