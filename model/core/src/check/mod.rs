//! Runs stateright's searches, which visit each reachable state of a system once.
//!
//! ```text
//! system     the traits that a model implements, unless it is a `stateright::Model`
//! erased     a system behind trait objects
//! any_model  one type for every system with its properties, so that stateright is compiled once
//! search     checks named properties
//! graph      keeps the transitions too, for the distance from every state to a violation
//! control    cancellation, limits and progress
//! ```

mod any_model;
mod control;
mod erased;
mod graph;
mod search;
mod system;

pub use any_model::{AnyModel, AnyProperty, AnyState};
pub use control::{Control, Progress, now};
pub use graph::{Reachability, StateGraph};
pub use search::{Search, SearchOutcome};
pub use system::{NamedProperty, Specification, System, Trace, named_properties};
