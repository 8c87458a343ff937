//! Records runs of the model as traces. The format, `redfence_trace::trace`, is independent of the model and
//! is described in `model/trace/README.md`.

mod messages;
mod moment;
mod path;
mod record;
mod value;

pub use path::{Choice, Error, choices, follow, perform, record};
pub use redfence_trace::trace::*;
pub use value::{STORED_VALUE, stored_value};
