//! The Redis commands that the node implements. `table` lists them.

mod connection;
mod hashes;
mod keys;
mod pubsub;
mod scripting;
mod server;
mod sorted_sets;
mod strings;
mod table;
mod transactions;

use std::sync::LazyLock;

use bytes::Bytes;

use super::dispatch::Dispatcher;
use super::reply::Reply;
use super::session::Session;
use super::state::State;

/// Executes one request of a connection.
pub(crate) fn dispatch(state: &mut State, session: &mut Session, args: &[Bytes]) -> Reply {
    static DISPATCHER: LazyLock<Dispatcher> = LazyLock::new(|| Dispatcher::new(table::TABLE));
    DISPATCHER.dispatch(state, session, args)
}
