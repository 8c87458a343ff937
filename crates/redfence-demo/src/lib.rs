#![doc = include_str!("../README.md")]

#[cfg(feature = "agents")]
pub mod agents;
mod clock;
mod range;
pub mod tour;
pub mod workload;

pub use clock::Stopwatch;
pub use range::OutOfRange;
