//! The ground floor: what every back end builds on, and what the face of the lock hands to its
//! user.
//!
//! `lease` is what a holder has, `report` what each node answered, `error` why an operation failed,
//! `inspection` what a node knows of a lock, `label` what people write beside it, `capabilities` how back ends differ. `leaving`
//! keeps an acquisition behind the release before it. `clock` is the only place that reads a clock or
//! draws chance. `recorder` receives what the state machine did. `risk` judges a server's settings, and `cause`
//! explains a loss.
//!
//! **Nothing here imports from `lock`, `backend` or `memory`**; `tests/repository/rooms.rs` checks it.

mod capabilities;
mod cause;
pub mod clock;
pub mod error;
mod inspection;
mod label;
#[expect(clippy::module_inception, reason = "the room is named after what it is about")]
mod lease;
mod leaving;
pub mod recorder;
pub mod report;
pub mod risk;

pub use capabilities::Capabilities;
pub(crate) use cause::Cause;
pub use inspection::{Incarnation, Inspection, Server, Topology, Waiter};
pub use label::Label;
pub(crate) use label::{MAX_BYTES as MAX_LABEL_BYTES, one_line};
pub(crate) use lease::{Attended, Command, Commands, LeaseHandle};
pub use lease::{Lease, ReleaseReport};
pub(crate) use leaving::{Leaving, Releases};
