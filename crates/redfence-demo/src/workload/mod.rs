//! The workload: workers that each add 1 to a shared counter, many times, under a strategy that
//! protects the counter or not.
//!
//! After a run the counter must equal `workers` x `ops`. Every worker has its own lock client and
//! connections, so only the nodes coordinate them. No increment is skipped: a worker waits as long as
//! necessary, and retries if it loses its lease. The result is the counter's final value.
//!
//! ```text
//! experiment   all runs of one setting; with faults an injector runs beside the workers
//!   worker     reads, adds 1, writes
//!     inject   which fault comes when, and to what; links carries the bytes to the nodes
//!     counter  the number in a store
//! sweep        the same update locked, optimistic and adaptive: a benchmark
//! ```
//!
//! The other modules contain plain values, and import none of these.

mod counter;
mod entropy;
mod error;
mod experiment;
mod fault;
mod inject;
mod links;
mod report;
mod strategy;
mod sweep;
mod watch;
mod worker;

pub use error::ExperimentError;
pub use experiment::Experiment;
pub use fault::Fault;
pub use report::{AcquireMicros, RunReport, SCHEMA, Summary};
pub use strategy::Strategy;
pub use sweep::{Cell, Sweep, SweepReport};
pub use watch::Watch;
