//! The settings, rounds and events of a [`Session`](crate::redlock::Session).

mod config;
mod event;

pub use config::{AutoExtend, Config, Mode};
pub use event::{AcquireFailure, Event, ExtendFailure, LostReason, ReleaseOutcome, Round};

#[allow(deprecated)]
pub use crate::deprecated::session::{Input, Output, Session};
