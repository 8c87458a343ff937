//! What the protocol promises, for inputs that nobody thought of.
//!
//! * `session`: any sequence of inputs, sensible or not, in any order. The session agrees with a
//!   naive twin (`twin`) that keeps the whole list and counts anew, keeps the rules written in
//!   `rules`, and never wakes its host in vain.
//! * `cluster`: sessions and reference nodes in virtual time, with losses, delays, overtaking and
//!   wiped nodes that rejoin. Never two holders at once, tokens grow, and no key is left behind.
//! * `node`: one node, asked anything in any state.
//! * `queue`: one acquisition in a queue, told anything. Validity is never longer than the TTL less
//!   the margin from before the last confirmed sign of life, and nothing is left behind.
//! * `join`: several rejoins at once, interleaved in every way, with restarts and losses between.

mod cluster;
mod join;
mod node;
mod queue;
mod rules;
mod session;
mod twin;
