//! Reconstructs a trace's messages from the changes that each step makes to the connections.

use std::collections::VecDeque;

use super::moment::{client_lane, node_lane};
use super::{Message, RESOURCE};
use crate::world::{Action, JoinerAction, Link, Slot, Snapshot, asked, commanded, heard, joiner_name};

/// The messages so far. The other fields track those in flight, as indices into `messages`.
pub(super) struct MessageLog {
    messages: Vec<Message>,
    connections: Vec<Vec<InFlight>>,
    /// A delayed write of each client.
    writes: Vec<Option<usize>>,
    /// The pending request of each joiner to each node.
    joiner_requests: Vec<Vec<Option<usize>>>,
    /// Requests of joiners that they gave up, or sent twice.
    late_joiner_requests: Vec<Vec<VecDeque<usize>>>,
}

/// The indices of the messages in flight on one connection.
#[derive(Clone, Default)]
struct InFlight {
    current: Option<usize>,
    /// Abandoned and duplicate requests that may still arrive.
    late: Vec<usize>,
}

/// An action, with the states before and after it.
pub(super) struct Transition<'a> {
    /// The number of the step, counted from 1.
    pub(super) number: usize,
    pub(super) before: &'a Snapshot,
    pub(super) action: Action,
    pub(super) after: &'a Snapshot,
    /// The value that the step reads from the resource, or sends to it.
    pub(super) value: Option<u64>,
}

impl MessageLog {
    pub(super) fn new(start: &Snapshot) -> Self {
        let nodes = start.nodes.len();
        Self {
            messages: Vec::new(),
            connections: vec![vec![InFlight::default(); nodes]; start.clients.len()],
            writes: vec![None; start.clients.len()],
            joiner_requests: vec![vec![None; nodes]; start.joiners.len()],
            late_joiner_requests: vec![vec![VecDeque::new(); nodes]; start.joiners.len()],
        }
    }

    pub(super) fn into_messages(self) -> Vec<Message> {
        self.messages
    }

    /// Records the messages that a step sends, delivers or loses.
    pub(super) fn record(&mut self, transition: &Transition<'_>) {
        for (index, client) in (0..transition.after.clients.len()).zip(0u8..) {
            for (at, node) in (0..transition.after.nodes.len()).zip(0u8..) {
                self.record_connection(transition, (index, client), (at, node));
            }
        }
        self.record_resource(transition);
        self.record_joiners(transition);
    }

    fn send(&mut self, from: String, to: String, label: String, sent: usize) -> usize {
        self.messages.push(Message {
            from,
            to,
            label,
            answer: false,
            sent,
            arrives: None,
            lost: None,
            late: false,
        });
        self.messages.len() - 1
    }

    fn reply(&mut self, from: String, to: String, label: String, sent: usize) -> usize {
        let message = self.send(from, to, label, sent);
        self.messages[message].answer = true;
        message
    }

    fn mark_arrived(&mut self, message: Option<usize>, number: usize) {
        if let Some(message) = message {
            self.messages[message].arrives = Some(number);
        }
    }

    fn mark_lost(&mut self, message: Option<usize>, number: usize) {
        if let Some(message) = message {
            self.messages[message].lost = Some(number);
        }
    }

    fn record_connection(
        &mut self,
        transition: &Transition<'_>,
        (index, client): (usize, u8),
        (at, node): (usize, u8),
    ) {
        let Transition { number, before, action, after, .. } = *transition;
        let old: &Link = &before.clients[index].links[at];
        let new: &Link = &after.clients[index].links[at];
        let mut connection = std::mem::take(&mut self.connections[index][at]);
        let current = connection.current;
        let from = client_lane(client);
        let to = node_lane(before.clients[index].meant[at]);
        let is_this_link = |who: u8, at: u8| (who, at) == (client, node);
        // Find the index for a new late request. The log must use the link's sorted order, because
        // `Action::Late` selects a request by that index.
        let late_position = if old.late().next() == new.late().next() { connection.late.len() } else { 0 };
        // Whether the connection's current message has arrived, or was lost or abandoned.
        let is_vacated = match action {
            Action::Execute { client, node, .. }
            | Action::ExecuteEnded { client, node }
            | Action::Refuse { client, node }
                if is_this_link(client, node) =>
            {
                self.mark_arrived(current, number);
                true
            }
            Action::Deliver { client, node } if is_this_link(client, node) => {
                self.mark_arrived(current, number);
                true
            }
            Action::DeliverTogether { client: who, nodes, .. } if who == client && nodes >> node & 1 == 1 => {
                self.mark_arrived(current, number);
                true
            }
            Action::GiveUp { client, node } if is_this_link(client, node) => {
                match (old.slot, current) {
                    (Slot::Asked(_), Some(message)) => {
                        self.messages[message].late = true;
                        connection.late.insert(late_position, message);
                    }
                    _ => self.mark_lost(current, number),
                }
                true
            }
            Action::Late { client, node, number: which } if is_this_link(client, node) => {
                let message = connection.late.remove(which.into());
                self.mark_arrived(Some(message), number);
                false
            }
            Action::Repeat { client, node } if is_this_link(client, node) => {
                if let Slot::Answered(packet, _) = old.slot {
                    let copy = self.send(from.clone(), to.clone(), asked(packet), number);
                    self.messages[copy].late = true;
                    connection.late.insert(late_position, copy);
                }
                false
            }
            _ if old.slot != new.slot => {
                // A restart broke the connection, or the client no longer awaits the message.
                self.mark_lost(current, number);
                true
            }
            _ => false,
        };
        if is_vacated {
            connection.current = match new.slot {
                Slot::Idle => None,
                Slot::Asked(packet) => Some(self.send(from, to, asked(packet), number)),
                Slot::Answered(packet, answer) => Some(self.reply(to, from, heard(packet, answer), number)),
            };
        }
        if new.late().next().is_none() {
            // Any remaining late requests were lost with their connections.
            std::mem::take(&mut connection.late)
                .into_iter()
                .for_each(|message| self.mark_lost(Some(message), number));
        }
        self.connections[index][at] = connection;
    }

    fn record_resource(&mut self, transition: &Transition<'_>) {
        let Transition { number, before, action, value, .. } = *transition;
        let (Action::Read(id)
        | Action::Write(id)
        | Action::Delay(id)
        | Action::WriteIsolated(id)
        | Action::Arrive(id)) = action
        else {
            return;
        };
        let index = usize::from(id);
        let token = before.clients[index].token;
        let token_suffix = if token > 0 { format!(", token {token}") } else { String::new() };
        let value = value.map_or(String::new(), |value| format!(" {value}"));
        let mut send = |label: &str| {
            self.send(client_lane(id), RESOURCE.into(), format!("{label}{value}{token_suffix}"), number)
        };
        match action {
            Action::Read(_) => {
                let read = send("read");
                self.mark_arrived(Some(read), number);
            }
            Action::Delay(_) | Action::WriteIsolated(_) => self.writes[index] = Some(send("write")),
            Action::Arrive(_) => {
                let write = self.writes[index].take();
                self.mark_arrived(write, number);
            }
            _ => {
                let write = send("write");
                self.mark_arrived(Some(write), number);
            }
        }
    }

    fn record_joiners(&mut self, transition: &Transition<'_>) {
        let Transition { number, before, action, after, .. } = *transition;
        for (index, joiner) in (0..after.joiners.len()).zip(0u8..) {
            for at in 0..after.nodes.len() {
                let is_this_link = |who: u8, node: u8| (who, usize::from(node)) == (joiner, at);
                let old = before.joiners[index].call(at);
                let new = after.joiners[index].call(at);
                let call = self.joiner_requests[index][at];
                let arrived = match action {
                    Action::Joiner(joiner, JoinerAction::Ask(node)) => is_this_link(joiner, node),
                    Action::Joiner(who, JoinerAction::Look) => who == joiner && old.is_some(),
                    Action::Joiner(joiner, JoinerAction::AskTwice(node)) if is_this_link(joiner, node) => {
                        if let Some(request) = old {
                            let from = joiner_name(joiner);
                            let copy = self.send(from, node_lane(at), commanded(request), number);
                            self.messages[copy].late = true;
                            self.late_joiner_requests[index][at].push_back(copy);
                        }
                        true
                    }
                    Action::Joiner(joiner, JoinerAction::GiveUp(node)) if is_this_link(joiner, node) => {
                        if let Some(call) = call {
                            self.messages[call].late = true;
                        }
                        self.late_joiner_requests[index][at].extend(call);
                        if new.is_none() {
                            continue;
                        }
                        false
                    }
                    Action::Joiner(joiner, JoinerAction::ArriveLate(node)) if is_this_link(joiner, node) => {
                        let copy = self.late_joiner_requests[index][at].pop_front();
                        self.mark_arrived(copy, number);
                        continue;
                    }
                    _ => false,
                };
                if arrived {
                    self.mark_arrived(call, number);
                } else if old.is_some() && new.is_none() {
                    self.mark_lost(call, number);
                }
                if let Some(request) = new
                    && (arrived || new != old)
                {
                    let from = joiner_name(joiner);
                    self.joiner_requests[index][at] =
                        Some(self.send(from, node_lane(at), commanded(request), number));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::{Ask, Packet, Settings, World};

    #[test]
    fn the_late_request_that_the_node_executes_is_the_one_that_arrives() {
        for counters in [[1, 2], [2, 1]] {
            let mut state = Snapshot::of(&World::<3, 2>::new(Settings::BASIC).start());
            let mut log = MessageLog::new(&state);
            let mut step = |action, change: &dyn Fn(&mut Link)| {
                let before = state.clone();
                change(&mut state.clients[0].links[0]);
                log.record(&Transition { number: 1, before: &before, action, after: &state, value: None });
            };
            let confirm = |number| Packet { attempt: 1, ask: Ask::Confirm, number, ttl: 0 };
            for packet in counters.map(confirm) {
                step(Action::Tick, &|link| link.slot = Slot::Asked(packet));
                step(Action::GiveUp { client: 0, node: 0 }, &|link| {
                    link.slot = Slot::Idle;
                    link.delay(packet);
                });
            }
            let late = Action::Late { client: 0, node: 0, number: 0 };
            step(late, &|link| assert_eq!(link.take_late(0), Some(confirm(1))));
            let arrived: Vec<_> = log.messages.iter().map(|message| message.arrives.is_some()).collect();
            assert_eq!(arrived, counters.map(|counter| counter == 1));
        }
    }
}
