//! Dead-variable reduction: a value that nothing will read is reset, so that states which differ only in it merge.
//!
//! The three invariants read the leases, the tokens and the store. Only an attempt turns a node's replies into a lease
//! or a token, so the nodes and the messages are dead once no client can win. After its attempt, a client's session
//! decides only when the lease ends. After the lease, only a write that is under way remains.
//!
//! This assumes that a client makes one attempt, and that no reply changes a lease that is never extended.

use super::leftovers::Leftovers;
use super::state::{ReducedState, can_win};
use crate::world::link::Link;
use crate::world::node::Node;
use crate::world::state::{App, Client};

/// Resets the dead values of a state.
pub(super) fn reset<const N: usize, const C: usize>(state: &mut ReducedState<N, C>) {
    for client in &mut state.whole.clients {
        if !can_win(client) {
            reset_client(client);
        }
    }
    if !state.whole.clients.iter().any(can_win) {
        state.whole.nodes = [Node::default(); N];
        state.whole.links = [[Link::default(); N]; C];
        state.leftovers = [Leftovers::NONE; N];
    }
}

fn reset_client<const N: usize>(client: &mut Client<N>) {
    // The token was compared with the earlier ones when the attempt won.
    client.before = 0;
    if client.in_validity() {
        return;
    }
    if matches!(client.app, App::Checked | App::Sent) {
        client.session = None;
        client.clock = 0;
    } else {
        *client = Client { attempt: client.attempt, app: App::Over, ..Client::default() };
    }
}

/// Whether all of the client's session is dead but its lease. A session cannot be reset in part, so the fingerprint
/// omits the rest.
pub(super) fn needs_only_lease<const N: usize>(client: &Client<N>) -> bool {
    !can_win(client)
}
