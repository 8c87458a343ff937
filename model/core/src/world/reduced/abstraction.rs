//! Existential abstraction: whatever can only obstruct an attempt is replaced by a free choice.
//!
//! A refusal can only end an attempt. A grant that would be refused therefore stays in flight, and an attempt may fail
//! at any moment instead. The key of an ended attempt or lease can only cause refusals, so it is deleted at once.
//!
//! A client that has won or failed ignores all replies, but its grants and confirms can still raise counters. They
//! become anonymous [`Leftovers`]. Only a node's next grant observes its counter, so they arrive in the step of that
//! grant, in any order, or later, or never.
//!
//! This adds runs, and removes no violation. It assumes that a refusal never helps an attempt to win, that a refused
//! request changes nothing, and that a release deletes only its own key and changes no counter.

use redfence_proto::redlock::{Config, Mode};

use super::leftovers::{Leftovers, Receiver};
use super::state::{ReducedState, can_win, ticks_to_deadline};
use crate::world::action::Action;
use crate::world::link::{Link, Slot};
use crate::world::settings::Settings;
use crate::world::state::{App, State};

/// The states in which a client's next request can find its node. There is none for a grant that would be refused.
pub(super) fn receivers<const N: usize, const C: usize>(
    settings: &Settings,
    config: &Config,
    state: &ReducedState<N, C>,
    client: u8,
    node: u8,
) -> Vec<Receiver<C>> {
    let at = usize::from(node);
    let receiver = Receiver { node: state.whole.nodes[at], leftovers: state.leftovers[at] };
    if !state.whole.links[usize::from(client)][at].has_grant_in_flight() {
        return vec![receiver];
    }
    if receiver.node.would_grant(settings.mutants).is_none() {
        return Vec::new();
    }
    receiver.after_leftovers(settings, config)
}

/// The failures that refusals could have caused, unless the whole model already offers them.
pub(super) fn failures<const N: usize, const C: usize>(
    settings: &Settings,
    state: &State<N, C>,
) -> impl Iterator<Item = Action> {
    let clients = (0u8..).zip(&state.clients);
    let waiting = clients.filter(|(_, client)| !settings.abandon && client.app == App::Waiting);
    waiting.map(|(id, _)| Action::Abandon(id))
}

/// Abstracts the requests and keys of the clients that have won or failed.
pub(super) fn apply<const N: usize, const C: usize>(
    settings: &Settings,
    config: &Config,
    state: &mut ReducedState<N, C>,
) {
    for at in 0..N {
        collect_leftovers(settings, state, at);
        end_key_with_lease(settings, config, &mut state.whole, at);
    }
}

fn collect_leftovers<const N: usize, const C: usize>(
    settings: &Settings,
    state: &mut ReducedState<N, C>,
    at: usize,
) {
    let node = &state.whole.nodes[at];
    let leftovers = &mut state.leftovers[at];
    let mut expects_grant = false;
    for ((id, client), links) in (0u8..).zip(&state.whole.clients).zip(&mut state.whole.links) {
        let link = &mut links[at];
        if can_win(client) {
            expects_grant |= client.app == App::Idle || link.has_grant_in_flight();
        } else if link.slot != Slot::Idle {
            leftovers.add(link, node.signer.client() == Some(id));
            *link = Link::default();
        }
    }
    if expects_grant && settings.mode == Mode::Fenced {
        leftovers.keep_above(node.number);
    } else {
        *leftovers = Leftovers::NONE;
    }
}

fn end_key_with_lease<const N: usize, const C: usize>(
    settings: &Settings,
    config: &Config,
    state: &mut State<N, C>,
    at: usize,
) {
    let Some(owner) = state.nodes[at].signer.client().map(usize::from) else { return };
    if state.clients[owner].app != App::Waiting && !state.clients[owner].in_validity() {
        state.nodes[at].with(settings.time, |node| node.expire());
    } else if let Some(ticks) = ticks_to_deadline(config, state, owner)
        && state.nodes[at].left >= ticks
    {
        // All TTLs that reach the deadline are now alike. The key must survive that tick, so that the confirms which
        // are still in flight become leftovers.
        state.nodes[at].left = ticks + 1;
    }
}
