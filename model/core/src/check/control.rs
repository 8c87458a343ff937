//! Cancellation and progress of a running search.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Cancels a search, and exposes its progress.
#[derive(Clone, Debug, Default)]
pub struct Control {
    /// Set to end every search early.
    pub stop: Arc<AtomicBool>,
    /// The counters of a running search.
    pub progress: Arc<Progress>,
}

/// The counters of a running search.
#[derive(Debug, Default)]
pub struct Progress {
    /// Distinct states found.
    pub states: AtomicU64,
    /// States that were found but not yet expanded.
    pub frontier: AtomicU64,
    /// Length of the longest path so far.
    pub depth: AtomicU64,
}
