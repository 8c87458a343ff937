//! The messages from an agent to its supervisor, and their counts.

use serde::{Deserialize, Serialize};

/// One report of an agent. As JSON it is one object on one line.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(super) enum Message {
    /// The agent holds the lock, and the store has recorded its token.
    Acquired { document: String, token: u64 },
    /// The agent has checked its lease. It writes next, once the supervisor permits it.
    WriteRequest { document: String, token: u64 },
    /// The document is in the store.
    Written { document: String },
    /// An update met this many version conflicts.
    Conflicts { times: u32 },
    /// The agent retried this many times.
    Retries { times: u32 },
    /// The store has recorded a larger token and rejected the read.
    ReadRejected { document: String },
    /// The store has recorded a larger token and rejected the write.
    WriteRejected { document: String, token: u64 },
}

/// The counts of one agent's messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Tally {
    /// Documents that the agent wrote.
    pub documents: u64,
    /// The number of version conflicts.
    pub conflicts: u64,
    /// How often the agent retried, after a conflict or a lost lease.
    pub retries: u64,
    /// How often the store rejected its token, on reads and writes.
    pub fenced_rejections: u64,
    /// How many of these were writes.
    #[serde(skip)]
    pub late_writes: u64,
}

impl Tally {
    pub(super) fn count(&mut self, message: &Message) {
        match message {
            Message::Acquired { .. } | Message::WriteRequest { .. } => {}
            Message::Written { .. } => self.documents += 1,
            Message::Conflicts { times } => self.conflicts += u64::from(*times),
            Message::Retries { times } => self.retries += u64::from(*times),
            Message::ReadRejected { .. } => self.fenced_rejections += 1,
            Message::WriteRejected { .. } => {
                self.fenced_rejections += 1;
                self.late_writes += 1;
            }
        }
    }
}
