//! Applies actions to the state of the main model. `enabled` decides when each can occur.
//!
//! A step hosts the shipped state machines as a driver does: it passes an input to a session, a rejoin or a node, and
//! carries the outputs. It takes no decision of the protocol. What it adds is the record of
//! [violations](super::Breaches), for the invariants that concern a transition.
//!
//! | File | Steps |
//! |---|---|
//! | `clients.rs` | The inputs and outputs of sessions |
//! | `network.rs` | Requests and replies |
//! | `resource.rs` | The holder's read and write |
//! | `time.rs` | Ticks and wrong clocks |
//! | `failures.rs` | Restarts, lost data, crashes and other locks |
//! | `merging.rs` | The removal of what no later step can observe |

mod clients;
mod failures;
mod merging;
mod network;
mod resource;
mod time;

use redfence_proto::node::NodeState;
use redfence_proto::redlock::{Config, Input};

use crate::world::action::Action;
use crate::world::faults::{Fault, UNLIMITED};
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
        if let Some(fault) = action.fault() {
            self.spend_fault(fault);
        }
        match action {
            // A client's own steps.
            Action::Begin { client, hint, slow } => self.begin(client, hint, slow),
            Action::Abandon(client) => self.handle_input(client, Input::Release),
            Action::Extend(client) => self.extend(client),
            Action::Release(client) => self.release(client),
            Action::HandOver(client) => self.hand_over(client),
            Action::Stateless { client, round, slow } => self.begin_stateless(client, round, slow),

            // The guarded resource.
            Action::Read(client) => self.read(client),
            Action::Check(client) => self.state.client_mut(client).app = App::Checked,
            Action::Write(client) => self.write(client),
            Action::Delay(client) | Action::WriteIsolated(client) => {
                self.state.client_mut(client).app = App::Sent
            }
            Action::Arrive(client) => {
                self.state.client_mut(client).is_isolated = false;
                self.write(client);
            }

            // Messages.
            Action::Execute { client, node, early } => self.execute(client, node, early),
            Action::ExecuteEnded { client, node } => {
                self.delete_key(node);
                self.execute(client, node, 0);
            }
            Action::Lose { client, node } => self.lose(client, node),
            Action::Refuse { client, node } => self.refuse(client, node),
            Action::Deliver { client, node } => self.deliver(client, node),
            Action::DeliverTogether { client, nodes, order } => self.deliver_together(client, nodes, order),
            Action::GiveUp { client, node } => self.give_up(client, node),
            Action::Repeat { client, node } => self.repeat(client, node),
            Action::Late { client, node, number } => self.execute_late(client, node, number),
            Action::Joiner(joiner, action) => self.join(joiner, action),

            // Time.
            Action::Tick => self.tick(),
            Action::Expire(node) | Action::Evict(node) => self.delete_key(node),
            Action::Arm(node) => self.state.node_mut(node).left = self.ttl(),
            Action::Jump(node) => self.jump(node),
            Action::JumpBack(node) => self.jump_back(node),
            Action::SetBack(client) => self.set_back(client),

            // Faults of clients.
            Action::Pause(client) => self.state.client_mut(client).pace = Pace::Paused,
            Action::Stop(client) => self.state.client_mut(client).pace = Pace::Stopped,
            Action::Resume(client) => {
                self.state.client_mut(client).pace = Pace::Running;
                self.wake(client);
            }
            Action::Isolate(client) => self.state.client_mut(client).is_isolated = true,
            Action::Heal(client) => self.state.client_mut(client).is_isolated = false,
            Action::Die(client) => self.die(client),

            // Faults of nodes.
            Action::Restart(node) => self.begin_incarnation(node),
            Action::Wipe(node) => self.wipe(node),
            Action::Unrecord(node) => self.evict_record(node),
            Action::Save(node) => self.save(node),
            Action::Rollback(node) => self.roll_back(node),
            Action::Neighbour(node) => self.acquire_another(node, false),
            Action::Slot(node) => self.acquire_another(node, true),
        }
    }

    /// An unlimited budget stays as it is, so that it does not tell states apart.
    fn spend_fault(&mut self, fault: Fault) {
        let left = &mut self.state.budget[fault as usize];
        if *left != UNLIMITED {
            *left -= 1;
        }
    }

    fn update_node(&mut self, node: u8, change: impl FnOnce(&mut NodeState)) {
        self.state.node_mut(node).with(self.settings.time, change);
    }

    fn delete_key(&mut self, node: u8) {
        self.update_node(node, |node| node.expire());
    }
}

/// The owner value in a client's requests.
fn signer(settings: &Settings, client: u8, attempt: u8) -> Signer {
    if settings.is_agent(client.into()) {
        return LEASE;
    }
    match settings.owners {
        Owners::PerAttempt => Signer::new(client, attempt),
        Owners::PerClient => Signer::new(client, 0),
    }
}
