#![doc = include_str!("../README.md")]
#![warn(
    clippy::exhaustive_enums,
    clippy::exhaustive_structs,
    reason = "a released type must be able to grow"
)]

#[cfg(feature = "agents")]
pub mod agents;
mod clock;
mod range;
pub mod tour;
pub mod workload;

pub use clock::Stopwatch;
pub use range::OutOfRange;
