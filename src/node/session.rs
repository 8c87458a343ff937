//! The state of one client connection.

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::bus::{Message, Subscriber};
use super::reply::Resp;

/// Commands that wait for EXEC.
#[derive(Default, Debug)]
pub(crate) struct Transaction {
    pub(crate) commands: Vec<Vec<Bytes>>,
    /// A command was rejected while queuing, so EXEC will fail.
    pub(crate) has_error: bool,
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: u64,
    pub(crate) resp: Resp,
    pub(crate) authenticated: bool,
    /// The subscribed channels.
    pub(crate) channels: BTreeSet<Bytes>,
    pub(crate) transaction: Option<Transaction>,
    /// Close the connection once all queued replies are sent.
    pub(crate) closing: bool,
    /// The queue of published messages for this connection.
    messages: mpsc::Sender<Message>,
    /// Ends the connection at once.
    pub(crate) kill: CancellationToken,
}

impl Session {
    pub(crate) fn new(
        id: u64,
        authenticated: bool,
        messages: mpsc::Sender<Message>,
        kill: CancellationToken,
    ) -> Self {
        Self {
            id,
            resp: Resp::V2,
            authenticated,
            channels: BTreeSet::new(),
            transaction: None,
            closing: false,
            messages,
            kill,
        }
    }

    pub(crate) fn subscriber(&self) -> Subscriber {
        Subscriber { client: self.id, messages: self.messages.clone(), kill: self.kill.clone() }
    }
}
