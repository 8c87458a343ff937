//! Searches the models, with stateright.
//!
//! [`registry`] has the scenarios of every model behind one interface. The searches themselves are in
//! `redfence-model-core`, which every build optimizes.

pub(crate) mod decide;
pub(crate) mod described;
pub(crate) mod entry;
pub(crate) mod finding;
pub(crate) mod invariants;
mod meaning;
pub mod registry;
pub(crate) mod replay;

pub use invariants::Limit;
pub use redfence_model_core::check::*;
