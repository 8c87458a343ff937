//! The faults of clients and nodes, and the steps that end them.
//!
//! A fault is enabled only where it has an effect. Elsewhere it would spend its budget, and lead to a state with fewer runs.

use redfence_proto::redlock::Mode;

use super::Enabler;
use crate::world::action::{Action, Move};
use crate::world::faults::Fault;
use crate::world::link::Slot;
use crate::world::node::Node;
use crate::world::state::{App, Pace, ids};

impl<const N: usize, const C: usize> Enabler<'_, N, C> {
    pub(super) fn add_client_faults(&mut self, id: u8) {
        let client = self.state.client(id);
        // A fault between two attempts is the same as a later start of the second, or none.
        let is_busy = client.app != App::Dead && !client.is_idle();
        if client.pace != Pace::Running {
            self.add(Action::Resume(id));
        } else if is_busy {
            self.add(Action::Pause(id));
            self.add(Action::Stop(id));
            self.add(Action::SetBack(id));
        }
        if is_busy {
            self.add(Action::Die(id));
        }
        // The arrival of a delayed write also ends its client's partition.
        if client.app == App::Sent {
            self.add(Action::Arrive(id));
        } else if client.is_isolated {
            self.add(Action::Heal(id));
        }
        if is_busy && !client.is_isolated {
            self.add(Action::Isolate(id));
        }
    }

    /// What can happen to a node's lock key without a request.
    pub(super) fn add_key_changes(&mut self, id: u8) {
        let node = self.state.node(id);
        let has_key = node.signer.is_somebody();
        // With time, a tick ends the key. Under partial-order reduction, the next request does.
        if has_key && !self.settings.is_timed() && !self.settings.has_partial_order() {
            self.add(Action::Expire(id));
        }
        // With `two_steps`, the TTL is a second command, which a crashed owner never sends.
        let has_living_owner =
            node.signer.client().is_some_and(|owner| self.state.client(owner).app != App::Dead);
        if !node.has_ttl() && has_living_owner {
            self.add(Action::Arm(id));
        }
        // A jump also cuts a restart delay short.
        if has_key || node.silent > 0 {
            self.add(Action::Jump(id));
        }
        if has_key {
            self.add(Action::JumpBack(id));
            self.add(Action::Evict(id));
        }
    }

    pub(super) fn add_node_faults(&mut self, id: u8) {
        let node = self.state.node(id);
        let is_voting = node.epoch > 0;
        let is_voting_or_claimed = is_voting || node.joining > 0;
        // A restart with all data has two effects: it breaks the connections, and its next handshake takes the vote away.
        let is_in_use = ids(C).any(|client| self.state.link(client, id).slot != Slot::Idle);
        let breaks_connections = is_in_use && !self.settings.has_partial_order();
        let loses_vote = self.settings.mode == Mode::Fenced && is_voting_or_claimed;
        if breaks_connections || loses_vote {
            self.add(Action::Restart(id));
        }
        // Only a voter grants other locks.
        if is_voting {
            self.add(Action::Neighbour(id));
            self.add(Action::Slot(id));
        }
        let may_lose_data = self.may_lose_data(id);
        if may_lose_data && is_voting_or_claimed {
            self.add(Action::Unrecord(id));
        }
        // Without joiners, a wipe can change even an empty node: the scenario's rule for its return applies.
        if may_lose_data && (self.state.joiners.is_empty() || *node != Node::default()) {
            self.add(Action::Wipe(id));
        }
        let Some(saved) = &self.state.saved else { return };
        if saved[usize::from(id)] != *node {
            // A save spends no budget, but matters only if a rollback can follow.
            if self.state.has_budget(Fault::Rollback) && !self.has_prefix_saved() {
                self.add(Action::Save(id));
            }
            if may_lose_data {
                self.add(Action::Rollback(id));
            }
        }
    }

    /// No further save follows one in the scripted prefix, so that a rollback loads the prefix's copy.
    fn has_prefix_saved(&self) -> bool {
        let played = &self.settings.prefix[..self.state.cue.into()];
        played.iter().any(|step| matches!(step, Move::Do(Action::Save(_))))
    }

    /// Rejoins assume that a quorum of nodes has kept its counters. Only `total_loss` goes beyond that.
    fn may_lose_data(&self, id: u8) -> bool {
        if self.state.joiners.is_empty() || self.settings.total_loss {
            return true;
        }
        let intact_others = ids(N).filter(|&other| other != id && !self.state.node(other).lost);
        self.config.quorum.is_reached_by(intact_others.count())
    }
}
