//! Counterexamples of the model, done again with real redis-server processes, message by message.
//!
//! Rules R3, R6, R9, R10 of `docs/safety.md`. The files in `tests/counterexamples` are the model's
//! own traces, and `model/tests/model/counterexamples.rs` keeps them so. After every step what the
//! servers and the clients say is compared with the model's moment, and every answer of a node with
//! the reference node's. Each run is written as a trace as well, into `REDFENCE_REPLAY_FOLDER` if
//! that is named.

use redfence_testing as support;

mod client;
mod compare;
mod decode;
mod guarded;
mod interceptor;
mod record;
mod replayer;
mod scenarios;

pub(crate) use scenarios::tests;
