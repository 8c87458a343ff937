//! The values that clients and nodes exchange, and the steps of a join.

mod owner;
mod record;
mod token;

pub use owner::{Owner, ParseOwnerError};
pub use record::{HIGH_LEAD, Record, Request, Terms};
pub use token::{FencingToken, MAX_HINT_LEAD, MAX_NUMBER, Stand};

#[allow(deprecated)]
pub use crate::deprecated::message::Reply;
