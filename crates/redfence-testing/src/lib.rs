//! What the tests of redfence share.
//!
//! [`trace`] is a run as data, which the model, the simulation and runs on real servers write and
//! the explorer draws. [`counterexample`] reads those that the model finds. [`marks`] are what a
//! search must have met. [`queue`] is the queue of a consensus service. With the feature `servers`:
//! real servers, faults between them and the lock, and the runner of the tests that need them. This
//! crate is not published.

#![allow(missing_docs, clippy::unwrap_used, reason = "for tests only, and not published")]

pub use redfence_trace::{counterexample, marks, queue, trace};

#[cfg(feature = "servers")]
mod child;
#[cfg(feature = "servers")]
pub mod log;
#[cfg(feature = "servers")]
mod reference;
#[cfg(feature = "servers")]
mod replay;
#[cfg(feature = "servers")]
mod runner;
#[cfg(feature = "servers")]
mod servers;
#[cfg(feature = "servers")]
mod waiting;

#[cfg(feature = "servers")]
pub use child::ChildProcess;
#[cfg(feature = "servers")]
pub use reference::ReferenceNode;
#[cfg(feature = "servers")]
pub use replay::CampaignReplay;
#[cfg(feature = "servers")]
pub use runner::{
    Live, TestOutcome, conclude_live, live_required, run_live, run_live_at_once, soak, test_name,
};
#[cfg(feature = "servers")]
pub use servers::*;
#[cfg(feature = "servers")]
pub use waiting::{
    CheckResult, DEADLINE, Deadline, SHORT_DEADLINE, Stopwatch, eventually, eventually_async, wait_until,
};
