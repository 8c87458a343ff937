//! The progress and the cancellation of an experiment.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio_util::sync::CancellationToken;

/// Watches an experiment, and stops it.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    done: Arc<AtomicU64>,
    pub(super) stop: CancellationToken,
}

impl Watch {
    /// Operations done so far, over all runs.
    pub fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    /// Stops the experiment: every worker releases what it holds, and `run` returns
    /// [`ExperimentError::Stopped`](super::ExperimentError::Stopped).
    pub fn stop(&self) {
        self.stop.cancel();
    }

    pub(super) fn tick(&self) {
        self.done.fetch_add(1, Ordering::Relaxed);
    }
}
