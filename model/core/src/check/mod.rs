//! The model checkers, which visit each reachable state of a system once.
//!
//! ```text
//! system     the traits that a model implements
//! adapter    implements them for a stateright model
//! erased     a system behind trait objects
//! any_model  one type for every system with its properties
//! checker    checks named properties, with stateright or with the native search
//! native     the entry point of the native search
//! depth      depth-first search, for verdicts
//! breadth    breadth-first search, for shortest paths
//! expand     generates successors for both
//! graph      keeps the transitions too, for the distance from every state to a violation
//! visited    the fingerprints of visited states
//! control    cancellation and progress
//! ```
//!
//! The native search exists for speed: stateright copies the whole path into every pending state.
//! `tests/model/checker.rs` checks that both find the same states, verdicts and shortest paths.

mod adapter;
mod any_model;
mod breadth;
mod checker;
mod control;
mod depth;
mod erased;
mod expand;
mod graph;
mod native;
mod system;
mod visited;

pub use adapter::{NamedProperty, StaterightAdapter};
pub use any_model::{AnyModel, AnyProperty, AnyState};
pub use checker::Checker;
pub use control::{Control, Progress};
pub use graph::{Reachability, StateGraph};
pub use native::{Search, SearchOutcome, search};
pub use system::{Specification, System, Trace};
