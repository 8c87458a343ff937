//! Waits for a client to process a reply. The service shows a change before the client knows of it.

use std::sync::{Arc, Mutex};

use redfence::lock::recorder::{QueueStep, Recorder, Step};
use redfence::{DistributedLock, LockBuilder};
use redfence_proto::Owner;
use redfence_proto::queue::Input;

use crate::backends::service::SOON;
use crate::backends::support::eventually;

/// The inputs of one client's state machines.
#[derive(Debug, Default)]
pub(crate) struct Inputs(Mutex<Vec<Input>>);

impl Inputs {
    pub(crate) fn of(builder: LockBuilder) -> (DistributedLock, Arc<Self>) {
        let inputs = Arc::<Self>::default();
        (builder.recorder(Arc::clone(&inputs) as _).build().expect("a lock"), inputs)
    }

    pub(crate) async fn until_queued(&self) {
        self.until(|input| matches!(input, Input::Entered(Ok(Some(_))))).await;
    }

    pub(crate) async fn until(&self, wanted: fn(&Input) -> bool) {
        eventually(SOON, || self.0.lock().expect("no panic").iter().any(wanted)).await;
    }
}

impl Recorder for Inputs {
    fn record(&self, _: Owner, _: Step<'_>) {}

    fn record_queue(&self, _: Owner, step: QueueStep<'_>) {
        if let QueueStep::Input { input, .. } = step {
            self.0.lock().expect("no panic").push(input);
        }
    }
}
