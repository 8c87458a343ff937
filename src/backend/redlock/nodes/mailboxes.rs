//! Delivers the nodes' notices to the waiters of this client. All of them share one channel.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::mpsc::UnboundedSender;

use super::numbers::Numbers;
use crate::backend::redlock::wire::ReleaseNotice;
use crate::proto::NodeId;
use crate::proto::scripts::Slot;
use crate::proto::waitlist::{Input, Notice};

#[derive(Debug, Default)]
pub(crate) struct Mailboxes(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Names this client's channel. Drawn for the first waiter.
    client: Option<u64>,
    issued: u64,
    by_serial: BTreeMap<u64, (Slot, UnboundedSender<Input>)>,
}

impl Mailboxes {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a waiter. Returns the client's ID and the waiter's serial number.
    pub(crate) fn open(
        &self,
        slot: Slot,
        inputs: UnboundedSender<Input>,
        draw: impl FnOnce() -> u64,
    ) -> (u64, u64) {
        let mut state = self.state();
        state.issued += 1;
        let serial = state.issued;
        state.by_serial.insert(serial, (slot, inputs));
        (*state.client.get_or_insert_with(draw), serial)
    }

    pub(crate) fn close(&self, serial: u64) {
        self.state().by_serial.remove(&serial);
    }

    /// Delivers a message of the form `KIND SERIAL DETAIL`.
    pub(crate) fn deliver(&self, node: NodeId, message: &str, numbers: &Numbers) -> Option<()> {
        let (kind, rest) = message.split_once(' ')?;
        let (serial, detail) = rest.split_once(' ')?;
        let notice = match kind {
            "go" => Notice::Go,
            "next" => Notice::Next,
            _ => return None,
        };
        let state = self.state();
        let (slot, inputs) = state.by_serial.get(&serial.parse().ok()?)?;
        if let Some(release) = ReleaseNotice::read(detail) {
            numbers.learn_from_rival(*slot, release.best);
        }
        inputs.send(Input::Notice(node, notice)).ok()
    }

    pub(crate) fn disconnected(&self) {
        for (_, inputs) in self.state().by_serial.values() {
            let _ = inputs.send(Input::Disconnected);
        }
    }
}
