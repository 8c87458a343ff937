//! Waits for a client to process a reply. The service shows a change before the client knows of it.

use std::sync::{Arc, Mutex};

use redfence::lock::recorder::{QueueStep, Recorder};
use redfence::{DistributedLock, LockBuilder};
use redfence_proto::Owner;
use redfence_proto::queue::Input;
use redfence_testing::{SHORT_DEADLINE, eventually};

/// The inputs of one client's state machines.
#[derive(Debug, Default)]
pub(crate) struct InputRecorder(Mutex<Vec<Input>>);

impl InputRecorder {
    pub(crate) fn build_client(builder: LockBuilder) -> (DistributedLock, Arc<Self>) {
        let inputs = Arc::<Self>::default();
        (builder.recorder(Arc::clone(&inputs) as _).build().expect("a lock"), inputs)
    }

    pub(crate) async fn wait_until_queued(&self) {
        self.wait_for(|input| matches!(input, Input::Entered(Ok(Some(_))))).await;
    }

    pub(crate) async fn wait_for(&self, is_expected: fn(&Input) -> bool) {
        eventually(SHORT_DEADLINE, || self.0.lock().expect("no panic").iter().any(is_expected)).await;
    }
}

impl Recorder for InputRecorder {
    fn record_queue(&self, _: Owner, step: QueueStep<'_>) {
        if let QueueStep::Input { input, .. } = step {
            self.0.lock().expect("no panic").push(input);
        }
    }
}
