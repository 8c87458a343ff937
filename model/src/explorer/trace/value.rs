//! The stored value, which each holder reads and writes back increased by one.
//!
//! The searched state only records whether a read is outdated. The value follows from the path, so it adds
//! no states.

use super::{Change, RESOURCE, Trace};
use crate::world::{Action, App, Snapshot};

/// The field of the [`Change`] that each accepted write records, even if the value stays the same.
pub const STORED_VALUE: &str = "stored value";

/// The stored value after this many steps of a trace of the model.
pub fn stored_value(trace: &Trace, steps: usize) -> &str {
    let changes = trace.steps.iter().take(steps).flat_map(|step| &step.changes);
    changes.rev().find(|change| change.field == STORED_VALUE).map_or("0", |change| &change.after)
}

/// The stored value, and the value that each client last read.
pub(super) struct Values {
    stored: u64,
    read: Vec<u64>,
}

impl Values {
    pub(super) fn new(clients: usize) -> Self {
        Self { stored: 0, read: vec![0; clients] }
    }

    /// The value that this step reads or sends. A rejected read has none.
    pub(super) fn value_of(&self, action: Action, after: &Snapshot) -> Option<u64> {
        match action {
            Action::Read(client) => is_accepted(client, after).then_some(self.stored),
            Action::Write(client)
            | Action::Delay(client)
            | Action::WriteIsolated(client)
            | Action::Arrive(client) => Some(self.read[usize::from(client)] + 1),
            _ => None,
        }
    }

    /// Adds the value that the step reads or sends to its sentence.
    pub(super) fn describe(&self, sentence: String, action: Action, after: &Snapshot) -> String {
        match (action, self.value_of(action, after)) {
            (_, None) => sentence,
            (Action::Read(_), Some(value)) => sentence.replacen("value", &format!("value: {value}"), 1),
            (_, Some(value)) => sentence.replacen("write", &format!("write of {value}"), 1),
        }
    }

    /// Applies a step. Returns the change if it is an accepted write.
    pub(super) fn apply(&mut self, action: Action, after: &Snapshot) -> Option<Change> {
        let value = self.value_of(action, after)?;
        match action {
            Action::Read(client) => self.read[usize::from(client)] = value,
            Action::Write(client) | Action::Arrive(client) if is_accepted(client, after) => {
                let before = std::mem::replace(&mut self.stored, value).to_string();
                let lane = RESOURCE.into();
                let field = STORED_VALUE.into();
                return Some(Change { lane, field, before, after: value.to_string() });
            }
            _ => {}
        }
        None
    }
}

fn is_accepted(client: u8, after: &Snapshot) -> bool {
    after.clients[usize::from(client)].app != App::Fenced
}
