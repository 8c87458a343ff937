//! Carries the requests and replies of clients and joiners.

use redfence_proto::NodeId;
use redfence_proto::redlock::{Input, Reply, invariants};
use redfence_proto::rejoin::{Command, Response, RollCall, Subscribers};

use super::{Stepper, signer};
use crate::world::action::JoinerAction;
use crate::world::delivery::Deliveries;
use crate::world::link::{Answer, Ask, Packet, Slot};
use crate::world::node::NO_TTL;
use crate::world::owner::Signer;
use crate::world::state::{Pace, ids};

impl<const N: usize, const C: usize> Stepper<'_, N, C> {
    /// The request in flight arrives, and its reply takes its place.
    pub(super) fn execute(&mut self, id: u8, node: u8, early: u8) {
        let Some(packet) = self.state.link(id, node).request() else { return };
        let reply = self.execute_at_node(id, node, packet, early);
        self.state.link_mut(id, node).slot = Slot::Answered(packet, Answer::new(reply));
        self.normalize(id);
    }

    /// Executes a request at the node that the client lists at this position.
    fn execute_at_node(&mut self, id: u8, listed: u8, packet: Packet, early: u8) -> Reply {
        let sender = signer(self.settings, id, packet.attempt);
        let at = self.state.meant(id.into(), listed.into());
        let node = &mut self.state.nodes[at];
        // The worst case of an abstracted copy is that it has brought exactly this sender's key.
        if node.signer == Signer::ANYBODY && packet.ask == Ask::Confirm {
            node.signer = sender;
        }
        let owner_before = node.owner();
        // Drift neither shortens a key that the sender already has, nor ends a new one before the next tick.
        let min_ttl = if node.signer == sender { node.left } else { 1 };
        let operation = packet.operation(sender.owner(), self.settings.mode, self.config.ttl);
        let reply = node.perform(self.settings, operation);

        self.state.breaches.release |=
            invariants::operation_safety(operation, owner_before, node.owner()).is_err();
        if let Some(takeovers) = &mut self.state.takeovers
            && packet.ask == Ask::Grant
            && matches!(reply, Reply::Vote(_))
        {
            takeovers.granted(at, Signer::new(id, packet.attempt));
        }
        let sets_ttl = matches!(packet.ask, Ask::Grant | Ask::Restore | Ask::Extend) && !packet.is_check();
        if sets_ttl && matches!(reply, Reply::Vote(_) | Reply::Held { .. } | Reply::Extended) {
            // A node whose clock runs fast is one whose key gets a shorter TTL.
            node.left = node.left.saturating_sub(early).max(min_ttl.min(node.left));
            if self.settings.two_steps {
                node.left = NO_TTL;
            }
        }
        reply
    }

    pub(super) fn lose(&mut self, id: u8, node: u8) {
        self.state.link_mut(id, node).advance();
        self.normalize(id);
    }

    pub(super) fn refuse(&mut self, id: u8, node: u8) {
        let link = self.state.link_mut(id, node);
        let Some(packet) = link.request() else { return };
        link.slot = Slot::Answered(packet, Answer::Refused);
        self.normalize(id);
    }

    pub(super) fn deliver(&mut self, id: u8, node: u8) {
        let link = self.state.link_mut(id, node);
        let Slot::Answered(packet, answer) = link.slot else { return };
        link.advance();
        // With `late_wake`, a paused client resumes by handling this reply, and only then its timer.
        let pace = std::mem::replace(&mut self.state.client_mut(id).pace, Pace::Running);
        self.receive(id, node, packet, answer.reply());
        if pace != Pace::Running {
            self.wake(id);
        }
    }

    pub(super) fn deliver_together(&mut self, id: u8, nodes: u8, order: u8) {
        let deliveries =
            Deliveries::new(self.config, self.state.client(id), &self.state.links[usize::from(id)]);
        for node in deliveries.order(nodes, order) {
            self.deliver(id, node);
        }
    }

    /// Passes a reply to the client's session, if that still waits for it.
    pub(super) fn receive(&mut self, id: u8, node: u8, packet: Packet, reply: Reply) {
        if !self.listens(id, packet.attempt) {
            return;
        }
        // As in the library, the host tells an extension that the tombstone may be that of its own release.
        if reply == Reply::Tombstone && self.settings.is_agent(id.into()) && self.is_release_under_way() {
            self.handle_input(id, Input::ReleaseUnderWay(true));
        }
        let node = NodeId::new(usize::from(node));
        self.handle_input(id, Input::Reply { node, round: packet.round(), reply });
    }

    /// The client times out. A reply in flight is lost, and a request can still arrive on the old connection.
    pub(super) fn give_up(&mut self, id: u8, node: u8) {
        let link = self.state.link_mut(id, node);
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
        let link = self.state.link_mut(id, node);
        if let Slot::Answered(packet, _) = link.slot {
            link.delay(packet);
        }
    }

    /// An abandoned or duplicate request arrives. Nobody reads its reply.
    pub(super) fn execute_late(&mut self, id: u8, node: u8, number: u8) {
        if let Some(packet) = self.state.link_mut(id, node).take_late(number.into()) {
            // Partial-order reduction omits refused grants, so the key expires first.
            if self.settings.has_partial_order() && packet.ask == Ask::Grant {
                self.delete_key(node);
            }
            self.execute_at_node(id, node, packet, 0);
        }
        self.prune_confirms_and_keys();
    }

    pub(super) fn join(&mut self, id: u8, action: JoinerAction) {
        let joiner = &mut self.state.joiners[usize::from(id)];
        match action {
            JoinerAction::Begin => joiner.begin(self.settings),
            JoinerAction::Ask(node) => self.deliver_joiner_request(id, node),
            JoinerAction::Look => {
                // List the nodes first, since the last reply starts the next round.
                let asked: Vec<u8> = ids(N).filter(|&node| joiner.call(node.into()).is_some()).collect();
                for node in asked {
                    self.deliver_joiner_request(id, node);
                }
            }
            JoinerAction::AskTwice(node) => {
                joiner.repeat(node.into());
                self.deliver_joiner_request(id, node);
            }
            JoinerAction::GiveUp(node) => joiner.give_up(self.settings, node.into()),
            JoinerAction::ArriveLate(node) => {
                if let Some(command) = joiner.take_stale(node.into()) {
                    self.execute_joiner_command(node.into(), &command);
                }
            }
            JoinerAction::Die => joiner.die(),
        }
    }

    /// A joiner's request and its reply are one step.
    fn deliver_joiner_request(&mut self, id: u8, node: u8) {
        let index = usize::from(id);
        let at = usize::from(node);
        let Some(command) = self.state.joiners[index].call(at).cloned() else { return };
        let response = self.execute_joiner_command(at, &command);
        // Subscriptions are not modelled: every client with a valid lease counts as subscribed.
        if self.settings.roll_call && self.state.clients.iter().any(|client| client.in_validity()) {
            let receivers =
                if self.settings.late_roll_call { Subscribers::Unknown } else { Subscribers::Counted(1) };
            let mut roll_call = RollCall::default();
            roll_call.note(NodeId::new(at), &response, receivers);
            self.state.joiners[index].note_roll_call(roll_call);
        }
        self.state.joiners[index].receive(self.settings, at, response);
    }

    pub(super) fn execute_joiner_command(&mut self, at: usize, command: &Command) -> Response {
        let node = &mut self.state.nodes[at];
        let had_vote = node.epoch > 0;
        let response = node.obey(self.settings, command);
        // The copy was skipped, so the admitted node may have anybody's key.
        if self.settings.abstracts_copies() && !had_vote && node.epoch > 0 {
            node.signer = Signer::ANYBODY;
            node.left = 1;
        }
        response
    }
}
