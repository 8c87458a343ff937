//! Jitter from the seed of an experiment.

use redfence::lock::clock::{Entropy, SystemEntropy};
use redfence::sync::Mutex;
use redfence_proto::Owner;

/// Jitter comes from the seed. Owner values do not: they must differ from those of every other
/// process at the same nodes.
#[derive(Debug)]
pub(super) struct SeededEntropy {
    rng: Mutex<fastrand::Rng>,
    system: SystemEntropy,
}

impl SeededEntropy {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: Mutex::new(fastrand::Rng::with_seed(seed)), system: SystemEntropy::default() }
    }
}

impl Entropy for SeededEntropy {
    fn owner(&self) -> Owner {
        self.system.owner()
    }

    fn chance(&self) -> f64 {
        self.rng.lock().f64()
    }
}
