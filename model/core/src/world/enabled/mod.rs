//! Determines which actions are enabled in a state. `step` applies them.
//!
//! A search takes every enabled action, so these conditions are the model's whole nondeterminism. An action is left out
//! if it would change nothing, if its fault has no budget left, or if a [`Reduction`](super::Reduction) covers it.
//!
//! | File | Actions |
//! |---|---|
//! | `clients.rs` | What a running client or agent does next |
//! | `network.rs` | The arrival, loss and duplication of their messages |
//! | `joiners.rs` | The same for bootstraps and rejoins |
//! | `failures.rs` | Pauses, crashes, partitions, clocks, restarts and lost data |

mod clients;
mod failures;
mod joiners;
mod network;

use redfence_proto::redlock::Config;

pub(super) use self::joiners::independent_joiner_action;
use super::action::Action;
use super::settings::Settings;
use super::state::{App, Client, Pace, State, ids};

/// Collects the actions that are enabled in one state.
pub(super) struct Enabler<'a, const N: usize, const C: usize> {
    pub(super) settings: &'a Settings,
    pub(super) config: &'a Config,
    pub(super) state: &'a State<N, C>,
    pub(super) actions: &'a mut Vec<Action>,
}

impl<const N: usize, const C: usize> Enabler<'_, N, C> {
    /// Appends the enabled actions. Their order decides which of several shortest counterexamples is shown.
    pub(super) fn add_all(&mut self) {
        if self.settings.has_partial_order() {
            // These scenarios check only tokens, and none can follow.
            if self.have_all_attempts_ended() {
                return;
            }
            // Every other action is still enabled after this one, and has the same result in either order.
            if let Some(action) = independent_joiner_action(self.state) {
                self.add(action);
                return;
            }
        }
        for client in ids(C) {
            self.add_own_steps(client);
            self.add_messages(client);
            self.add_client_faults(client);
        }
        for joiner in ids(self.state.joiners.len()) {
            self.add_joiner_steps(joiner);
        }
        for node in ids(N) {
            self.add_key_changes(node);
            self.add_node_faults(node);
        }
        if self.may_time_pass() {
            self.add(Action::Tick);
        }
    }

    /// Adds an action, unless it is [a fault](Action::fault) whose budget is spent.
    fn add(&mut self, action: Action) {
        if action.fault().is_none_or(|fault| self.state.has_budget(fault)) {
            self.actions.push(action);
        }
    }

    fn have_all_attempts_ended(&self) -> bool {
        let has_ended =
            |client: &Client<N>| client.attempt == self.settings.attempts && client.session.is_none();
        self.state.clients.iter().all(has_ended)
    }

    /// No other action is ever forced, so any number of ticks can pass between two steps. That models every delay.
    fn may_time_pass(&self) -> bool {
        let state = self.state;
        if !self.settings.is_timed() || state.ticks == 0 {
            return false;
        }
        // A write follows its check at once. Only a pause or a delayed write, which have budgets, can part them.
        let is_about_to_write =
            |client: &Client<N>| client.pace == Pace::Running && client.app == App::Checked;
        if state.clients.iter().any(is_about_to_write) {
            return false;
        }
        // A tick needs something that counts it.
        let has_running_clock = |client: &Client<N>| {
            client.app != App::Dead && client.pace != Pace::Stopped && client.has_active_session()
        };
        state.nodes.iter().any(|node| node.left > 0 || node.silent > 0 || node.entries.quarantine > 0)
            || state.clients.iter().any(has_running_clock)
            || state.lease.promised > 0
    }
}
