//! Property tests of the protocol, on random inputs.
//!
//! * `session`: any sequence of inputs. The session agrees with the `naive` implementation, follows the
//!   `rules`, and never sets a timer that is already due after a wake-up.
//! * `cluster`: sessions and nodes in virtual time, with lost, delayed and reordered messages, and nodes that
//!   lose their data. At most one lease is valid, tokens grow, and no key is left behind.
//! * `node`: any request to one node, in any state.
//! * `queue`: any inputs to a queued acquisition. Its validity never exceeds that of the last confirmed
//!   keep-alive, and no entry is left behind.
//! * `join`: concurrent rejoins, with restarts and lost messages.

mod cluster;
mod join;
mod naive;
mod node;
#[path = "../../src/rejoin/tests/pump.rs"]
mod pump;
mod queue;
mod rules;
mod session;

use redfence_proto as proto;
