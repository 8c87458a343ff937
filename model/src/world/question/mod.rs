//! A user's own question: a scenario with changed settings, which has no recorded verdict.
//!
//! The name spells the whole question, as in `custom~fence=none~pause=1` or `s3-empty-restart~margin=2`, so it serves
//! wherever a scenario's name does. [`find`] builds the scenario, and [`answer`] searches it.

mod answer;
mod base;
mod hidden;
mod name;
mod proof;
mod setting;
mod validation;
mod warnings;
mod wording;

pub use answer::{Answer, DEFAULT_TIME, answer, holding_invariants};
pub use base::{CUSTOM, base_name, is_question};
pub use hidden::hidden_settings;
pub use name::{Error, command, find, with_changes};
pub use proof::{Proof, proof};
pub use setting::{Setting, Values};
pub use wording::{bounds_in_words, in_words, size_in_words};
