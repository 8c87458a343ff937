//! Applies actions to the state of the main model.

mod clients;
mod failures;
mod merging;
mod network;
mod resource;

use redfence_proto::node::NodeState;
use redfence_proto::redlock::{Config, Input, Operation};
use redfence_proto::{Owner, Ttl};

use crate::world::action::Action;
use crate::world::delivery::Deliveries;
use crate::world::faults::{Fault, UNLIMITED};
use crate::world::link::to_u8;
use crate::world::node::{NO_TTL, Node, apply_to_state};
use crate::world::owner::Signer;
use crate::world::settings::{Owners, Settings};
use crate::world::state::{App, Pace, State};
use crate::world::stateless::LEASE;

/// Applies one action to a state, in place.
pub(super) struct Stepper<'a, const N: usize, const C: usize> {
    pub(super) settings: &'a Settings,
    pub(super) config: &'a Config,
    pub(super) state: &'a mut State<N, C>,
}

impl<const N: usize, const C: usize> Stepper<'_, N, C> {
    pub(super) fn apply(&mut self, action: Action) {
        match action {
            Action::Begin { client, hint, slow } => self.begin(client, hint, slow),
            Action::Execute { client, node, early } => self.execute(client, node, early),
            Action::ExecuteEnded { client, node } => {
                self.update_node(node, |node| node.expire());
                self.execute(client, node, 0);
            }
            Action::Lose { client, node } => {
                self.state.links[usize::from(client)][usize::from(node)].advance();
                self.normalize(client);
            }
            Action::Refuse { client, node } => self.refuse(client, node),
            Action::Deliver { client, node } => self.deliver(client, node),
            Action::DeliverTogether { client, nodes, order } => {
                let index = usize::from(client);
                let deliveries =
                    Deliveries::new(self.config, &self.state.clients[index], &self.state.links[index]);
                deliveries.order(nodes, order).into_iter().for_each(|node| self.deliver(client, node));
            }
            Action::GiveUp { client, node } => self.give_up(client, node),
            Action::Late { client, node, number } => self.execute_late(client, node, number),
            Action::Abandon(client) => {
                self.handle_input(client, Input::Release);
            }
            Action::Extend(client) => {
                self.spend_fault(Fault::Extend);
                self.handle_input(client, Input::Extend { ttl: self.settings.extended_ttl() });
                if self.settings.raises_ttl {
                    self.handle_input(client, Input::RaiseTtl);
                }
            }
            Action::Read(client) => self.read(client),
            Action::Check(client) => self.state.clients[usize::from(client)].app = App::Checked,
            Action::Write(client) => self.write(client),
            Action::Delay(client) => {
                self.spend_fault(Fault::Delay);
                self.state.clients[usize::from(client)].app = App::Sent;
            }
            Action::Isolate(client) => {
                self.spend_fault(Fault::Partition);
                self.state.clients[usize::from(client)].is_isolated = true;
            }
            Action::WriteIsolated(client) => self.state.clients[usize::from(client)].app = App::Sent,
            Action::Heal(client) => self.state.clients[usize::from(client)].is_isolated = false,
            Action::Arrive(client) => {
                self.state.clients[usize::from(client)].is_isolated = false;
                self.write(client);
            }
            Action::Release(client) => self.release(client),
            Action::Expire(node) => self.update_node(node, |node| node.expire()),
            Action::Tick => self.tick(),
            Action::Jump(node) => {
                self.spend_fault(Fault::Jump);
                self.update_node(node, |node| node.expire());
                self.state.nodes[usize::from(node)].silent = 0;
            }
            Action::JumpBack(node) => self.jump_back(node),
            Action::Evict(node) => {
                self.spend_fault(Fault::Evict);
                self.update_node(node, |node| node.expire());
            }
            Action::Unrecord(node) => {
                self.spend_fault(Fault::Unrecord);
                let lost = self.state.nodes[usize::from(node)].high.is_some();
                self.update_node(node, |node| *node = NodeState { lock: node.lock, ..NodeState::default() });
                let node = &mut self.state.nodes[usize::from(node)];
                (node.lost, node.entries) = (node.lost || lost, node.entries.without_record());
            }
            Action::Restart(node) => {
                self.spend_fault(Fault::Restart);
                self.begin_incarnation(node);
            }
            Action::Wipe(node) => self.wipe(node),
            Action::Save(node) => {
                let at = usize::from(node);
                let now = self.state.nodes[at];
                if let Some(saved) = &mut self.state.saved {
                    saved[at] = now;
                }
            }
            Action::Rollback(node) => {
                self.spend_fault(Fault::Rollback);
                let at = usize::from(node);
                if let Some(saved) = &self.state.saved {
                    let (old, new) = (saved[at], &mut self.state.nodes[at]);
                    let lost = old.lost || new.lost || old.high < new.high;
                    *new = Node { lost, ..old };
                }
                self.begin_incarnation(node);
            }
            Action::Pause(client) => {
                self.spend_fault(Fault::Pause);
                self.state.clients[usize::from(client)].pace = Pace::Paused;
            }
            Action::Stop(client) => {
                self.spend_fault(Fault::Stop);
                self.state.clients[usize::from(client)].pace = Pace::Stopped;
            }
            Action::Resume(client) => {
                self.state.clients[usize::from(client)].pace = Pace::Running;
                self.wake(client);
            }
            Action::Joiner(joiner, action) => self.join(joiner, action),
            Action::Neighbour(node) => {
                self.spend_fault(Fault::Neighbour);
                self.acquire_another(node, false);
            }
            Action::Slot(node) => {
                self.spend_fault(Fault::Slot);
                self.acquire_another(node, true);
            }
            Action::Repeat { client, node } => self.repeat(client, node),
            Action::Die(client) => self.die(client),
            Action::SetBack(client) => {
                self.spend_fault(Fault::ClockBack);
                let ttl = to_u8(self.config.ttl.as_millis()).cast_signed();
                self.state.clients[usize::from(client)].clock -= ttl;
            }
            Action::Arm(node) => {
                self.state.nodes[usize::from(node)].left = to_u8(self.config.ttl.as_millis())
            }
            Action::HandOver(client) => self.hand_over(client),
            Action::Stateless { client, round, slow } => self.begin_stateless(client, round, slow),
        }
    }

    fn spend_fault(&mut self, fault: Fault) {
        let left = &mut self.state.budget[fault as usize];
        if *left != UNLIMITED {
            *left -= 1;
        }
    }

    fn update_node(&mut self, node: u8, change: impl FnOnce(&mut NodeState)) {
        self.state.nodes[usize::from(node)].with(self.settings.time, change);
    }

    /// Acquires another lock at a node, either in the same hash slot or in the one with the largest counter.
    fn acquire_another(&mut self, node: u8, in_same_slot: bool) {
        let mutants = self.settings.mutants;
        self.update_node(node, |node| {
            let counter = if in_same_slot { node.counter } else { node.record.high.unwrap_or(0) };
            let mut other = NodeState { counter, lock: None, ..*node };
            let grant = Operation::Acquire { owner: Owner::from_bits(u128::MAX), ttl: Ttl::MIN, hint: 0 };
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

    fn tick(&mut self) {
        let Some(max_clock) = self.settings.max_clock() else { return };
        for node in self.state.nodes.iter_mut().chain(self.state.saved.iter_mut().flat_map(|s| s.iter_mut()))
        {
            node.silent = node.silent.saturating_sub(1);
            node.entries.quarantine = node.entries.quarantine.saturating_sub(1);
            if node.signer.is_somebody() && node.left != NO_TTL {
                node.with(self.settings.time, |node| node.advance(1));
            }
        }
        self.state.lease.promised = self.state.lease.promised.saturating_sub(1);
        if self.state.ticks != UNLIMITED {
            self.state.ticks -= 1;
        }
        for (index, id) in (0..C).zip(0u8..) {
            let client = &mut self.state.clients[index];
            let is_active = client.session.as_ref().is_some_and(|session| !session.is_done());
            if is_active && client.pace != Pace::Stopped {
                client.clock = (client.clock + 1).min(max_clock.cast_signed());
            }
            if client.pace == Pace::Running {
                self.wake(id);
            }
        }
    }
}

fn signer(settings: &Settings, client: u8, attempt: u8) -> Signer {
    match settings.owners {
        _ if settings.is_agent(client.into()) => LEASE,
        Owners::PerAttempt => Signer::new(client, attempt),
        Owners::PerClient => Signer::new(client, 0),
    }
}
