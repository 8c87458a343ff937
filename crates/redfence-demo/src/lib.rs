#![doc = include_str!("../README.md")]

#[cfg(feature = "agents")]
pub mod agents;
mod clock;
mod range;
pub mod tour;
pub mod workload;

pub use clock::Stopwatch;
pub use range::OutOfRange;

// Only the program `tour` uses it. Without this, Cargo reports it as unused in `cargo test`.
use comfy_table as _;
