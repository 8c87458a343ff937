//! Delivers published messages to the subscribers of a channel.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::reply::Reply;

/// The maximum number of queued messages per connection. As in Redis, a subscriber that falls further behind
/// is disconnected, which bounds memory without dropping messages silently.
pub(crate) const MAX_BACKLOG: usize = 8192;

/// A message on its way to one connection.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) channel: Bytes,
    pub(crate) payload: Bytes,
}

impl Message {
    pub(crate) fn into_reply(self) -> Reply {
        Reply::Push(vec![Reply::bulk("message"), Reply::Bulk(self.channel), Reply::Bulk(self.payload)])
    }
}

/// A subscribed connection: its message queue, and the token that closes it if the queue overflows.
#[derive(Clone, Debug)]
pub(crate) struct Subscriber {
    pub(crate) client: u64,
    pub(crate) messages: mpsc::Sender<Message>,
    pub(crate) kill: tokio_util::sync::CancellationToken,
}

/// The subscribers of each channel, by client ID.
#[derive(Default, Debug)]
pub(crate) struct Bus(BTreeMap<Bytes, BTreeMap<u64, Subscriber>>);

impl Bus {
    pub(crate) fn subscribe(&mut self, channel: &Bytes, subscriber: Subscriber) {
        self.0.entry(channel.clone()).or_default().insert(subscriber.client, subscriber);
    }

    pub(crate) fn unsubscribe(&mut self, channel: &Bytes, client: u64) {
        if let Some(subscribers) = self.0.get_mut(channel) {
            subscribers.remove(&client);
            if subscribers.is_empty() {
                self.0.remove(channel);
            }
        }
    }

    /// Sends a message to the channel's subscribers. Returns how many received it.
    pub(crate) fn publish(&self, channel: &Bytes, payload: &Bytes) -> usize {
        let mut receivers = 0;
        for subscriber in self.0.get(channel).into_iter().flat_map(BTreeMap::values) {
            let message = Message { channel: channel.clone(), payload: payload.clone() };
            match subscriber.messages.try_send(message) {
                Ok(()) => receivers += 1,
                Err(_) => subscriber.kill.cancel(),
            }
        }
        receivers
    }

    /// The channels that have subscribers.
    pub(crate) fn channels(&self) -> impl Iterator<Item = &Bytes> {
        self.0.keys()
    }
}
