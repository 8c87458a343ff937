//! Delivers what the nodes publish to the waiters of this client.
//!
//! Notices of the wait lists arrive on one channel for the whole client, and releases on the channel of
//! their lock. Both are hints: polling finds a release whose notice was not sent or was lost.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};

use redis::{PushInfo, PushKind, RedisError, Value};
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;

use super::counters::Counters;
use crate::backend::redlock::transport::Connection;
use crate::backend::redlock::wire::ReleaseNotice;
use crate::backend::redlock::wire::layout::Layout;
use crate::proto::NodeId;
use crate::proto::node::keys::Slot;
use crate::proto::values::tally::MAX_NODES;
use crate::proto::wait::acquisition::Input;
use crate::proto::wait::waitlist::Notice;
use crate::proto::wait::waitlist::scripts::CHANNEL_PREFIX;
use crate::sync::Mutex;

/// Follows `redfence:` in the name of the channel of roll calls.
pub(super) const HOLDERS: &str = "holders:";

#[derive(Debug, Default)]
pub(crate) struct Notifications {
    state: Mutex<State>,
    /// For each node, the connection on which this client's own channel is subscribed.
    listening: [AtomicU64; MAX_NODES],
    /// Keeps one waiter's UNSUBSCRIBE from overtaking another's SUBSCRIBE at a node.
    changing: [tokio::sync::Mutex<()>; MAX_NODES],
    roll_calls: [Notify; MAX_NODES],
}

#[derive(Debug, Default)]
struct State {
    /// Names this client's channel. Drawn for the first waiter.
    client: Option<u64>,
    issued: u64,
    /// By serial number.
    waiters: BTreeMap<u64, (Slot, UnboundedSender<Input>)>,
    /// The waiters that want the releases of each channel.
    subscribers: HashMap<String, Vec<u64>>,
    /// All waiters, by the channel of their lock.
    by_channel: HashMap<String, Vec<u64>>,
}

impl Notifications {
    /// Registers a waiter. Returns the client's ID and the waiter's serial number.
    pub(crate) fn open(
        &self,
        slot: Slot,
        channel: &str,
        inputs: UnboundedSender<Input>,
        draw: impl FnOnce() -> u64,
    ) -> (u64, u64) {
        let State { client, issued, waiters, by_channel, .. } = &mut *self.state.lock();
        *issued += 1;
        waiters.insert(*issued, (slot, inputs));
        by_channel.entry(channel.to_owned()).or_default().push(*issued);
        (*client.get_or_insert_with(draw), *issued)
    }

    /// Delivers the releases of `channel` to this waiter from now on.
    pub(crate) fn watch(&self, serial: u64, channel: &str) {
        self.state.lock().subscribers.entry(channel.to_owned()).or_default().push(serial);
    }

    pub(crate) fn close(&self, serial: u64, channel: &str) {
        let State { waiters, subscribers, by_channel, .. } = &mut *self.state.lock();
        waiters.remove(&serial);
        for index in [subscribers, by_channel] {
            let Some(serials) = index.get_mut(channel) else { continue };
            serials.retain(|other| *other != serial);
            if serials.is_empty() {
                index.remove(channel);
            }
        }
    }

    /// Tells a lock's waiters that this client has queued its release, a round trip before the nodes do.
    pub(crate) fn vacated(&self, channel: &str) {
        let state = self.state.lock();
        let serials = state.by_channel.get(channel).into_iter().flatten();
        for (_, inputs) in serials.filter_map(|serial| state.waiters.get(serial)) {
            let _ = inputs.send(Input::Vacated);
        }
    }

    /// Subscribes to this client's own channel, once for each connection.
    pub(crate) async fn listen(
        &self,
        node: NodeId,
        (connection, generation): (&Connection, u64),
        channel: &str,
    ) -> Result<(), RedisError> {
        if self.listening[node.index()].load(Ordering::Relaxed) != generation {
            connection.query::<Value>(("SUBSCRIBE", channel)).await?;
            self.listening[node.index()].fetch_max(generation, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Subscribes to a lock's channel if a waiter watches it, and otherwise unsubscribes.
    pub(crate) async fn update(
        &self,
        node: NodeId,
        connection: &Connection,
        channel: &str,
    ) -> Result<Value, RedisError> {
        let _in_order = self.changing[node.index()].lock().await;
        let is_watched = self.state.lock().subscribers.contains_key(channel);
        connection.query((if is_watched { "SUBSCRIBE" } else { "UNSUBSCRIBE" }, channel)).await
    }

    /// Waits for a roll call at this node.
    pub(crate) async fn roll_call(&self, node: NodeId) {
        self.roll_calls[node.index()].notified().await;
    }

    /// The connection to a node has ended, and its subscriptions with it.
    pub(crate) fn disconnected(&self, node: NodeId) {
        for (_, inputs) in self.state.lock().waiters.values() {
            let _ = inputs.send(Input::Disconnected(node));
        }
    }

    /// Takes a message from a node's connection.
    pub(crate) fn notify(&self, node: NodeId, push: &PushInfo, layout: &Layout, counters: &Counters) {
        let (PushKind::Message, [Value::BulkString(channel), Value::BulkString(message)]) =
            (&push.kind, &push.data[..])
        else {
            return;
        };
        let channel = String::from_utf8_lossy(channel);
        let message = String::from_utf8_lossy(message);
        let state = self.state.lock();
        let deliver = |serial: u64, input, detail: &str| {
            let Some((slot, inputs)) = state.waiters.get(&serial) else { return };
            // Only redfence's notices include a counter. Other Redlock clients publish other text, or none.
            if let Some(release) = ReleaseNotice::read(detail) {
                counters.learn_from_competitor(*slot, release.max_counter);
            }
            let _ = inputs.send(input);
        };
        if let Some(serials) = state.subscribers.get(&*channel) {
            serials.iter().for_each(|serial| deliver(*serial, Input::Released(node), &message));
        } else if channel
            .strip_prefix(layout.namespace.as_str())
            .is_some_and(|name| name.starts_with(CHANNEL_PREFIX))
            && let Some((notice, serial, detail)) = read_notice(&message)
        {
            deliver(serial, Input::Notice(node, notice), detail);
        } else if channel.starts_with(&layout.own(format_args!("{HOLDERS}"))) {
            self.roll_calls[node.index()].notify_one();
        }
    }
}

/// Reads a message of the form `KIND SERIAL DETAIL`.
fn read_notice(message: &str) -> Option<(Notice, u64, &str)> {
    let (kind, rest) = message.split_once(' ')?;
    let (serial, detail) = rest.split_once(' ')?;
    let notice = match kind {
        "go" => Notice::Go,
        "next" => Notice::Next,
        _ => return None,
    };
    Some((notice, serial.parse().ok()?, detail))
}
