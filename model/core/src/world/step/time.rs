//! Ticks, and clocks that jump.
//!
//! There is no global clock. A node keeps its key's remaining TTL, and a client the ticks since its attempt began, so states
//! that differ only in the time of day are one. Drift is drawn once, when a key is set or an attempt begins.

use redfence_proto::redlock::invariants;

use super::Stepper;
use crate::world::faults::UNLIMITED;
use crate::world::link::to_u8;
use crate::world::state::{Pace, ids};

impl<const N: usize, const C: usize> Stepper<'_, N, C> {
    /// The TTL of an acquisition, in ticks.
    pub(super) fn ttl(&self) -> u8 {
        to_u8(self.config.ttl.as_millis())
    }

    pub(super) fn tick(&mut self) {
        let Some(max_clock) = self.settings.max_clock() else { return };
        // Redis saves a key's deadline, so the key in a dump ages too.
        let saved = self.state.saved.iter_mut().flat_map(|nodes| nodes.iter_mut());
        for node in self.state.nodes.iter_mut().chain(saved) {
            node.silent = node.silent.saturating_sub(1);
            node.entries.quarantine = node.entries.quarantine.saturating_sub(1);
            if node.signer.is_somebody() && node.has_ttl() {
                node.with(self.settings.time, |node| node.advance(1));
            }
        }
        self.state.lease.promised = self.state.lease.promised.saturating_sub(1);
        if self.state.ticks != UNLIMITED {
            self.state.ticks -= 1;
        }
        for id in ids(C) {
            let client = self.state.client_mut(id);
            if client.has_active_session() && client.pace != Pace::Stopped {
                client.clock = (client.clock + 1).min(max_clock.cast_signed());
            }
            // A paused client's timers fire when it resumes.
            if client.pace == Pace::Running {
                self.wake(id);
            }
        }
    }

    /// The node's clock jumps past the expiry of its key, and past its restart delay.
    pub(super) fn jump(&mut self, node: u8) {
        self.delete_key(node);
        self.state.node_mut(node).silent = 0;
    }

    /// The node's clock is set back by one TTL.
    pub(super) fn jump_back(&mut self, id: u8) {
        let ttl = self.ttl();
        let node = self.state.node_mut(id);
        node.left += ttl;
        let left = node.left;
        self.state.breaches.orphan |= invariants::no_orphan(left.into(), ttl.into()).is_err();
    }

    /// The client's clock is set back by one TTL.
    pub(super) fn set_back(&mut self, client: u8) {
        let ttl = self.ttl();
        self.state.client_mut(client).clock -= ttl.cast_signed();
    }
}
