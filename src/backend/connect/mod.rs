//! The connection policy of all back ends and stores, as `docs/connections.md` describes it.
//!
//! `setup` times and names the steps of connecting, and `resolver` and `network` carry them out. `slot` opens
//! one shared connection in the background, on the runtime that `executor` chooses. `retry` repeats a request
//! that has met a dead connection.

mod executor;
mod network;
mod resolver;
mod retry;
mod setup;
mod slot;

pub(crate) use executor::Executor;
pub(crate) use network::{Connecting, Network};
pub(crate) use resolver::Peer;
pub(crate) use retry::{IDLE, repeat_once};
#[cfg(feature = "postgres-no-provider")]
pub(crate) use setup::{SETUP_TIMEOUT, Step};
pub(crate) use slot::{Dial, Failure, Open, Slot};
