//! The states and steps of the reduced model.

use std::hash::{Hash, Hasher};

use redfence_proto::redlock::Config;

use super::leftovers::{Leftovers, Receiver};
use crate::world::action::Action;
use crate::world::faults::Fault;
use crate::world::link::to_u8;
use crate::world::state::{App, Client, Pace, State};

/// A state of the whole model, with what the reductions have taken out of its connections.
#[derive(Clone, PartialEq, Debug)]
pub(in crate::world) struct ReducedState<const N: usize, const C: usize> {
    pub(super) whole: State<N, C>,
    /// The leftovers on their way to each node.
    pub(super) leftovers: [Leftovers<C>; N],
}

/// A transition of the reduced model.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(in crate::world) enum Step<const C: usize> {
    /// [`Action::Execute`], with the leftovers that arrive before it, and the reply or the fault that follows it.
    Request {
        client: u8,
        node: u8,
        early: u8,
        /// The node as the request finds it.
        receiver: Receiver<C>,
        /// A fault that deletes the key while the reply is in flight.
        key_loss: Option<Action>,
    },
    /// Any other action of the whole model.
    Other(Action),
}

impl<const N: usize, const C: usize> ReducedState<N, C> {
    pub(super) fn new(whole: State<N, C>) -> Self {
        Self { whole, leftovers: [Leftovers::NONE; N] }
    }

    /// As [`State::fingerprint`]. A node's leftovers are renumbered with it.
    pub(super) fn fingerprint(&self) -> u64 {
        self.whole.fingerprint_with(Some(&self.leftovers.map(Leftovers::digest)))
    }
}

impl<const N: usize, const C: usize> Hash for ReducedState<N, C> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.fingerprint());
    }
}

/// Whether the client's only attempt has yet to begin or to end.
pub(super) fn can_win<const N: usize>(client: &Client<N>) -> bool {
    matches!(client.app, App::Idle | App::Waiting)
}

/// The ticks until the client's attempt or lease ends; both have the same deadline. `None` if it has neither, or if
/// its clock can still stop or be set back.
pub(super) fn ticks_to_deadline<const N: usize, const C: usize>(
    config: &Config,
    state: &State<N, C>,
    client: usize,
) -> Option<u8> {
    let client = &state.clients[client];
    let can_falter = state.has_budget(Fault::Stop) || state.has_budget(Fault::ClockBack);
    if can_falter || client.pace == Pace::Stopped {
        return None;
    }
    let deadline = client.session.as_ref()?.poll_timeout(config)?;
    let deadline = to_u8(deadline.as_micros() / 1_000);
    u8::try_from(i16::from(deadline) - i16::from(client.clock)).ok()
}
