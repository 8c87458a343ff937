//! Support code for the tests of redfence. This crate is not published.
//!
//! [`trace`] is the format in which the model, the simulation and live tests record runs for the explorer.
//! [`counterexample`] reads the model's failing traces, [`marks`] tracks coverage marks, and [`queue`] is the
//! executable specification of a queue service. The feature `servers` adds real servers, fault proxies, waits
//! with deadlines, and a test runner. The servers and proxies need Unix.

#![allow(missing_docs, clippy::unwrap_used, reason = "for tests only, and not published")]

pub use redfence_trace::{counterexample, marks, queue, trace};

#[cfg(feature = "servers")]
pub mod call;
#[cfg(all(unix, feature = "servers"))]
mod child;
#[cfg(feature = "servers")]
mod live_test;
#[cfg(feature = "servers")]
pub mod log;
pub mod manual;
mod output;
#[cfg(feature = "servers")]
mod prerequisites;
pub mod recording;
#[cfg(feature = "servers")]
mod redis_binary;
#[cfg(feature = "servers")]
#[doc(hidden)]
pub mod registry;
#[cfg(feature = "servers")]
mod replay;
pub mod resp;
#[cfg(feature = "servers")]
mod runner;
#[cfg(all(unix, feature = "servers"))]
mod servers;
#[cfg(feature = "servers")]
mod specification;
#[cfg(feature = "servers")]
mod tls;
mod waiting;

#[cfg(all(unix, feature = "servers"))]
pub use child::ChildProcess;
#[cfg(feature = "servers")]
pub use live_test::{Live, TestOutcome, live_required, soak};
pub use output::{print_uncaptured, with_commas};
#[cfg(feature = "servers")]
pub use prerequisites::{
    require_feature, require_nothing, require_program, require_redis_7, require_redis_cli,
};
#[cfg(feature = "servers")]
pub use redfence_testing_macros::{live, store_wrapper};
#[cfg(feature = "servers")]
pub use redis_binary::{redis_binary, require_redis};
#[cfg(feature = "servers")]
pub use registry::Variant;
#[cfg(feature = "servers")]
pub use replay::QueuedAcquisitionReplay;
#[cfg(feature = "servers")]
pub use runner::{conclude_live, run_live, run_live_at_once};
#[cfg(all(unix, feature = "servers"))]
pub use servers::*;
#[cfg(feature = "servers")]
pub use specification::ReferenceNode;
#[cfg(feature = "servers")]
pub use tls::{Certificates, Issued};
pub use waiting::{CheckResult, DEADLINE, Deadline, SHORT_DEADLINE, Stopwatch, wait_until};
#[cfg(feature = "servers")]
pub use waiting::{eventually, eventually_async};

/// Runs an example of the library, whose own tests do not depend on an exporter.
#[cfg(doctest)]
#[doc = include_str!("../../../../src/metrics/example.md")]
struct MetricsExample;
