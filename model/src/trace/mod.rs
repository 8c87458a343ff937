//! A run of the model as data. The format is `redfence_trace::trace`, described in
//! `docs/reference/traces.md`; it knows nothing of the model: a simulation or a run on real nodes writes it
//! too, and the drawing is made from it alone.

mod messages;
mod moment;
mod path;
mod record;
mod value;

pub use path::{Choice, Error, choices, follow, perform, record, shortest};
pub use redfence_trace::trace::*;
pub use value::{STORED_VALUE, stored_value};
