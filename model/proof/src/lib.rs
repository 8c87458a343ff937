//! Token order and mutual exclusion, proved for any number of nodes and clients.
//!
//! The files in `rules/` specify the protocol: its steps, an invariant, and wrong variants. This
//! crate translates them to SMT-LIB 2 ([`obligation`]), and the tests run two solvers on the result.
//! `model/proof/README.md` explains the invariants.

pub mod obligation;
pub mod prover;
pub mod rules;
mod schedule;
pub mod term;
pub mod world;
