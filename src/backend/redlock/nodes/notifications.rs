//! Wakes waiters when a node publishes a release.
//!
//! A notification is a hint only. Polling finds a release that nobody published or heard: another
//! client's, a lost message, a node that forbids subscriptions. A notification without a release
//! costs one attempt.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use redis::{PushInfo, PushKind, Value};
use tokio::sync::Notify;

use super::mailboxes::Mailboxes;
use super::numbers::Numbers;
use crate::backend::redlock::wire::ReleaseNotice;
use crate::backend::redlock::wire::layout::Layout;
use crate::proto::scripts::Slot;
use crate::proto::waiting::{Releases, Snapshot};
use crate::proto::waitlist::scripts::CHANNEL_PREFIX;
use crate::proto::{NodeId, Owner, Quorum};

/// Subscriptions without a waiter that are kept: subscribing for every wait would cost more than it
/// saves.
const MAX_IDLE: usize = 64;

/// All subscriptions of one lock, by channel.
#[derive(Debug, Default)]
pub(crate) struct Notifications {
    /// Clients of earlier releases count their rivals by this number.
    process: OnceLock<u32>,
    by_channel: Mutex<HashMap<String, Arc<Subscription>>>,
    pub(crate) mailboxes: Mailboxes,
}

/// The releases of one resource, as the nodes publish them.
#[derive(Debug, Default)]
pub(crate) struct Subscription {
    releases: Mutex<Releases>,
    changed: Notify,
}

/// What the nodes must be asked.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Subscribe(String),
    Unsubscribe(Vec<String>),
}

impl Notifications {
    /// Named by the first of its owners, which are unique.
    pub(crate) fn process(&self, owner: Owner) -> u32 {
        *self.process.get_or_init(|| owner.to_bits() as u32)
    }

    /// The subscription of a channel. `decided` receives what follows for the nodes, in the order in
    /// which it was decided for all channels; nothing, if the channel is heard already.
    pub(crate) fn subscribe(&self, channel: &str, decided: impl FnOnce(&[Change])) -> Arc<Subscription> {
        let mut by_channel = self.by_channel.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(subscription) = by_channel.get(channel) {
            return Arc::clone(subscription);
        }
        let mut changes = vec![Change::Subscribe(channel.to_owned())];
        if by_channel.len() >= MAX_IDLE {
            let idle = by_channel.extract_if(|_, subscription| Arc::strong_count(subscription) == 1);
            let idle: Vec<_> = idle.map(|(channel, _)| channel).collect();
            if !idle.is_empty() {
                changes.push(Change::Unsubscribe(idle));
            }
        }
        let subscription = Arc::<Subscription>::default();
        by_channel.insert(channel.to_owned(), Arc::clone(&subscription));
        decided(&changes);
        subscription
    }

    /// Ends a subscription that no waiter uses. A busy lock would otherwise tell every release to every
    /// client that ever subscribed.
    pub(crate) fn unsubscribe_if_idle(&self, channel: &str, decided: impl FnOnce(&[Change])) {
        let mut by_channel = self.by_channel.lock().unwrap_or_else(PoisonError::into_inner);
        if by_channel.get(channel).is_some_and(|subscription| Arc::strong_count(subscription) == 1) {
            by_channel.remove(channel);
            decided(&[Change::Unsubscribe(vec![channel.to_owned()])]);
        }
    }

    pub(crate) fn channels(&self) -> Vec<String> {
        self.by_channel.lock().unwrap_or_else(PoisonError::into_inner).keys().cloned().collect()
    }

    /// A node has confirmed these subscriptions.
    pub(crate) fn confirmed(&self, node: NodeId, channels: &[String]) {
        let by_channel = self.by_channel.lock().unwrap_or_else(PoisonError::into_inner);
        for subscription in channels.iter().filter_map(|channel| by_channel.get(channel)) {
            subscription.releases().subscribed(node);
        }
    }

    /// The connection to a node is gone, and all that it heard with it.
    pub(crate) fn deaf(&self, node: NodeId) {
        let by_channel = self.by_channel.lock().unwrap_or_else(PoisonError::into_inner);
        for subscription in by_channel.values() {
            subscription.releases().deaf(node);
        }
        self.mailboxes.disconnected();
    }

    /// Takes a message from a node's connection.
    pub(crate) fn notify(&self, node: NodeId, push: &PushInfo, layout: &Layout, numbers: &Numbers) {
        let text = |value: &Value| match value {
            Value::BulkString(bytes) => String::from_utf8(bytes.clone()).ok(),
            _ => None,
        };
        let (PushKind::Message, [channel, told]) = (&push.kind, push.data.as_slice()) else { return };
        let Some(channel) = text(channel) else { return };
        let Some(name) = channel.strip_prefix(layout.namespace.as_str()) else { return };
        if name.starts_with(CHANNEL_PREFIX) {
            text(told).and_then(|message| self.mailboxes.deliver(node, &message, numbers));
            return;
        }
        // Other clients say something else, or nothing.
        let told = text(told).and_then(|told| ReleaseNotice::read(&told));
        if let (Some(slot), Some(told)) = (Slot::of_channel(name), told) {
            numbers.learn_from_rival(slot, told.best);
        }
        let by_channel = self.by_channel.lock().unwrap_or_else(PoisonError::into_inner);
        let subscription = by_channel.get(&channel).cloned();
        drop(by_channel);
        if let Some(subscription) = subscription {
            subscription.notify(node);
        }
    }
}

impl Subscription {
    fn releases(&self) -> MutexGuard<'_, Releases> {
        self.releases.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn notify(&self, node: NodeId) {
        self.releases().publish(node);
        self.changed.notify_waiters();
    }

    /// Whether a quorum of nodes tells every release.
    pub(crate) fn stands(&self, quorum: Quorum) -> bool {
        self.releases().stands(quorum)
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        self.releases().snapshot()
    }

    /// Waits until a quorum of nodes has published a release since the snapshot.
    pub(crate) async fn notified_since(&self, before: Snapshot, quorum: Quorum) {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if self.releases().told_since(&before, quorum) {
                return;
            }
            changed.await;
        }
    }
}
