//! The state of one client connection.

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::bus::{Ear, Message};
use super::reply::Resp;

/// Commands that wait for EXEC.
#[derive(Default, Debug)]
pub(crate) struct Transaction {
    pub(crate) commands: Vec<Vec<Bytes>>,
    /// A command was rejected while queuing, so EXEC will fail.
    pub(crate) broken: bool,
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: u64,
    pub(crate) resp: Resp,
    pub(crate) trusted: bool,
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
        trusted: bool,
        messages: mpsc::Sender<Message>,
        kill: CancellationToken,
    ) -> Self {
        Self {
            id,
            resp: Resp::V2,
            trusted,
            channels: BTreeSet::new(),
            transaction: None,
            closing: false,
            messages,
            kill,
        }
    }

    pub(crate) fn ear(&self) -> Ear {
        Ear { client: self.id, messages: self.messages.clone(), kill: self.kill.clone() }
    }
}
