//! The values that all machines share, and that clients and nodes exchange.

mod owner;
mod record;
pub mod symmetry;
pub mod tally;
pub mod time;
mod token;
mod tombstone;
pub mod validity;

pub use owner::{Owner, ParseOwnerError};
pub use record::{HIGH_LEAD, Record, Request, Terms};
pub use token::{FencingToken, MAX_COUNTER, MAX_HINT_LEAD, Vote};
pub use tombstone::{Ending, TOMBSTONE_MARGIN, Tombstone};
