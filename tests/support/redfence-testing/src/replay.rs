//! Replays queued acquisitions while they are being recorded.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use redfence_proto::queue::{Config, Input, Output, QueuedAcquisition};
use redfence_proto::{Owner, Timestamp};

/// Feeds the recorded inputs of each queued acquisition to a new state machine, and compares the outputs.
///
/// Each test wraps this in its own `Recorder`. This crate cannot implement that trait for everyone, because
/// the unit tests of `redfence` compile a separate copy of it.
#[derive(Debug, Default)]
pub struct QueuedAcquisitionReplay(Mutex<ReplayState>);

#[derive(Debug, Default)]
struct ReplayState {
    machines: BTreeMap<Owner, (QueuedAcquisition, Config)>,
    /// The outputs of each machine's latest step, until they are compared with the recorded ones.
    pending_outputs: BTreeMap<Owner, Vec<Output>>,
    inputs: usize,
    differences: Vec<String>,
}

impl ReplayState {
    fn compare(&mut self, owner: Owner, recorded: &[Output]) {
        let outputs = self.pending_outputs.remove(&owner).unwrap_or_default();
        if outputs != recorded {
            self.differences.push(format!("{}: {outputs:?}, recorded {recorded:?}", owner.short()));
        }
    }
}

impl QueuedAcquisitionReplay {
    /// Starts the replay of a queued acquisition.
    pub fn start(&self, owner: Owner, config: &Config, now: Timestamp) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut outputs = Vec::new();
        let machine = QueuedAcquisition::new(config, now, &mut outputs);
        state.machines.insert(owner, (machine, *config));
        state.pending_outputs.insert(owner, outputs);
    }

    /// Passes a recorded input to the owner's machine.
    pub fn input(&self, owner: Owner, now: Timestamp, input: Input) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.compare(owner, &[]);
        let mut outputs = Vec::new();
        let (machine, config) =
            state.machines.get_mut(&owner).expect("an acquisition starts before its first input");
        machine.handle(config, now, input, &mut outputs);
        state.pending_outputs.insert(owner, outputs);
        state.inputs += 1;
    }

    /// Compares the outputs of the machine's latest step with the recorded ones.
    pub fn outputs(&self, owner: Owner, recorded: &[Output]) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).compare(owner, recorded);
    }

    /// Returns the numbers of replayed acquisitions and inputs.
    ///
    /// # Panics
    ///
    /// If any output differed from the recorded one.
    pub fn conclude(&self) -> (usize, usize) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let owners: Vec<Owner> = state.pending_outputs.keys().copied().collect();
        owners.into_iter().for_each(|owner| state.compare(owner, &[]));
        assert_eq!(state.differences, Vec::<String>::new());
        (state.machines.len(), state.inputs)
    }
}
