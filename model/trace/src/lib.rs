//! Data shared by the model and the test suites.
//!
//! - [`trace`]: the format in which the model, the simulation and live tests record a run.
//! - [`counterexample`]: reads the model's committed counterexamples for replay.
//! - [`marks`]: the situations that the model and the simulation must cover.
//! - [`queue`]: the executable specification of an etcd or ZooKeeper lock queue.
//!
//! This crate must not depend on `redfence`: every edit to the library would then rebuild the model.

#![allow(missing_docs, clippy::unwrap_used, reason = "for tests only, and not published")]

pub mod counterexample;
pub mod marks;
pub mod queue;
pub mod trace;
