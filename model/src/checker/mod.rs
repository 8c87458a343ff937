//! Searches the models, with stateright or with a faster search that is tested against it.
//!
//! [`registry`] has the scenarios of every model behind one interface. The searches themselves are in
//! `redfence-model-core`, which every build optimizes.

pub(crate) mod decide;
pub(crate) mod described;
pub(crate) mod entry;
pub(crate) mod finding;
mod meaning;
pub(crate) mod reduced;
pub mod registry;
pub(crate) mod replay;

pub use redfence_model_core::check::*;
