//! The arrival, loss and duplication of the clients' messages.
//!
//! A request and its reply are two steps, and neither is ever forced. Arbitrary delays therefore need no budget.

use super::Enabler;
use crate::world::action::Action;
use crate::world::delivery::Deliveries;
use crate::world::link::{Ask, Packet, Slot};
use crate::world::node::Node;
use crate::world::owner::Signer;
use crate::world::state::{Pace, ids};

impl<const N: usize, const C: usize> Enabler<'_, N, C> {
    pub(super) fn add_messages(&mut self, client: u8) {
        // A partition holds messages back, and loses none.
        let is_connected = !self.state.client(client).is_isolated;
        if is_connected && self.settings.has_partial_order() {
            self.add_merged_replies(client);
        }
        for node in ids(N) {
            if is_connected {
                self.add_arrival(client, node);
            }
            self.add_message_faults(client, node);
            if is_connected {
                self.add_late_arrivals(client, node);
            }
        }
    }

    fn add_merged_replies(&mut self, client: u8) {
        let links = &self.state.links[usize::from(client)];
        let deliveries = Deliveries::new(self.config, self.state.client(client), links);
        for (nodes, order) in deliveries.choices() {
            self.add(Action::DeliverTogether { client, nodes, order });
        }
    }

    /// The message that is in flight on a connection arrives.
    fn add_arrival(&mut self, client: u8, node: u8) {
        let has_partial_order = self.settings.has_partial_order();
        match self.state.link(client, node).slot {
            Slot::Idle => {}
            Slot::Asked(_) if self.state.node(node).silent > 0 => self.add(Action::Refuse { client, node }),
            Slot::Asked(packet) if has_partial_order => self.add_reduced_executions(client, node, packet),
            // A paused or crashed client's requests still arrive. A fast clock shows as a key that expires early.
            Slot::Asked(_) => {
                for early in 0..=self.settings.max_fastness() {
                    self.add(Action::Execute { client, node, early });
                }
            }
            Slot::Answered(..) => {
                if !has_partial_order && self.can_receive(client) {
                    self.add(Action::Deliver { client, node });
                }
            }
        }
    }

    /// With `late_wake`, a reply also ends a pause, before the client has read its clock.
    fn can_receive(&self, id: u8) -> bool {
        let client = self.state.client(id);
        client.is_running() || (self.settings.late_wake && client.pace == Pace::Paused)
    }

    /// The outcomes of a request under partial-order reduction, where a key expires only just before a request reads it.
    fn add_reduced_executions(&mut self, client: u8, node: u8, packet: Packet) {
        let receiver = self.state.node(node);
        let execute = Action::Execute { client, node, early: 0 };
        let expire_and_execute = Action::ExecuteEnded { client, node };
        let can_find_own_key = receiver.signer.is_of(client.into()) || receiver.signer == Signer::ANYBODY;
        match packet.ask {
            // A refused grant changes nothing, so this one waits until the node votes,
            Ask::Grant if receiver.epoch == 0 && !self.would_grant_if_free(receiver) => {}
            // and this one until the other key has expired.
            Ask::Grant if receiver.signer.is_somebody() => self.add(expire_and_execute),
            // A confirm raises the counter only if it finds its key, so both cases matter.
            Ask::Confirm if can_find_own_key => {
                self.add(execute);
                self.add(expire_and_execute);
            }
            _ => self.add(execute),
        }
        // The request of an earlier attempt must not block the connection for ever.
        if packet.attempt != self.state.client(client).attempt {
            self.add(Action::Lose { client, node });
        }
    }

    /// A mutant can grant without a vote.
    fn would_grant_if_free(&self, node: &Node) -> bool {
        let free = Node { signer: Signer::NOBODY, ..*node };
        free.would_grant(self.settings.mutants).is_some()
    }

    /// Both faults can leave a request behind, and a connection keeps at most two of those.
    fn add_message_faults(&mut self, client: u8, node: u8) {
        let link = self.state.link(client, node);
        let can_give_up = match link.slot {
            Slot::Idle => false,
            Slot::Asked(_) => link.has_room(),
            Slot::Answered(..) => true,
        };
        if can_give_up && self.state.client(client).is_running() {
            self.add(Action::GiveUp { client, node });
        }
        // A duplicate can arrive at any later time, so it suffices to make it once the original has been executed.
        if matches!(link.slot, Slot::Answered(..)) && link.has_room() {
            self.add(Action::Repeat { client, node });
        }
    }

    /// An abandoned or duplicate request arrives. One that is lost is one that has not arrived yet.
    fn add_late_arrivals(&mut self, client: u8, node: u8) {
        if self.state.node(node).silent > 0 {
            return;
        }
        for number in ids(self.state.link(client, node).late().count()) {
            self.add(Action::Late { client, node, number });
        }
    }
}
