//! The history that the `bounded-overtaking` property needs.

use super::client::{Client, Stage};
use super::node::Node;
use super::settings::{CLIENTS, QUORUM};

/// Tracks how often each waiter is overtaken by acquisitions that began later.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Order {
    pub(super) places: [Place; CLIENTS],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Place {
    /// The waiter is protected: see [`Protection`](super::Protection).
    secured: bool,
    /// The clients whose current acquisition began while this waiter was protected.
    pub(super) later: [bool; CLIENTS],
    /// How many such acquisitions were served.
    pub(super) overtaken: u8,
}

impl Order {
    pub(super) fn began(&mut self, client: usize) {
        self.places.iter_mut().for_each(|place| place.later[client] = place.secured);
    }

    /// `exposed`: the waiters whose protection ends if this step has left their ticket without a quorum.
    pub(super) fn observe(
        &mut self,
        clients: &[Client; CLIENTS],
        nodes: &[Node; 3],
        exposed: [bool; CLIENTS],
    ) {
        for ((place, waiter), exposed) in self.places.iter_mut().zip(clients).zip(exposed) {
            let lists = |node: &&Node| {
                node.known()
                    .any(|entry| entry.member == waiter.member && Some(entry.ticket) == waiter.ticket())
            };
            let on_quorum = QUORUM.is_reached_by(nodes.iter().filter(lists).count());
            place.secured |= on_quorum;
            if !waiter.wants_lock() || (exposed && !on_quorum) {
                *place = Place::default();
            }
            for (later, other) in place.later.iter_mut().zip(clients) {
                place.overtaken += u8::from(*later && other.stage == Stage::Holding);
                *later &= other.wants_lock();
            }
        }
    }
}
