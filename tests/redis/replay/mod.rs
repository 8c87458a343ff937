//! Replays the model's counterexamples on real redis-server processes, one message at a time.
//!
//! This covers R3, R6, R9 and R10 of `proto/safety.md`. The files in `tests/support/counterexamples` are traces of the
//! model, and `model/tests/model/counterexamples.rs` keeps them current. After every step, the state of the
//! servers and clients is compared with the model's, and every reply with the node specification's. If
//! `REDFENCE_REPLAY_FOLDER` is set, each run is saved there as a trace.

use redfence_testing as support;

mod client;
mod compare;
mod counter;
mod decode;
mod interceptor;
mod record;
mod replayer;
mod scenarios;
