//! What stands at the nodes for people: who holds a lock, who waits for it, and why one was broken by hand.
//!
//! No decision depends on it. A node that cannot keep it is left out, and nobody waits for long.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use redis::{ToRedisArgs, Value};

use super::cluster::Cluster;
use super::node::Node;
use crate::backend::redlock::wire::layout::Keys;
use crate::backend::redlock::wire::reply::text;
use crate::lease::{Inspection, Label, Waiter};
use crate::proto::Owner;

/// How much of a wait list is shown.
const MAX_WAITERS: usize = 1_000;

/// How long a broken lock is remembered.
const REMEMBERED: Duration = Duration::from_secs(7 * 24 * 3600);

/// How long to wait for the other nodes once a majority has answered.
const PATIENCE: Duration = Duration::from_millis(500);

fn of_break(keys: &Keys) -> String {
    keys.layout.own(format_args!("broken:{}", keys.lock))
}

impl Cluster {
    /// Writes down who holds a lock, for as long as its keys live. Without a label, it prolongs the one
    /// that another process has written.
    pub(crate) async fn sign(&self, owner: Owner, label: Option<&Label>, validity: Duration) {
        let key = self.layout.label(owner);
        // The keys live a little longer than the holder may rely on.
        let life = millis(validity + validity / 50 + Duration::from_millis(100));
        match label {
            Some(label) => self.tell(("SET", key, label.written(), "PX", life)).await,
            None => self.tell(("PEXPIRE", key, life)).await,
        }
    }

    /// Writes down why a lock was broken.
    pub(crate) async fn note_break(&self, keys: &Keys, reason: &Label) {
        self.tell(("SET", of_break(keys), reason.written(), "PX", millis(REMEMBERED))).await;
    }

    async fn tell(&self, words: impl ToRedisArgs) {
        let (words, limit) = (&words.to_redis_args(), self.limits.connect.max(PATIENCE));
        let mut answers = FuturesUnordered::new();
        for node in &self.nodes {
            answers.push(async move {
                if let Ok(Err(error)) = tokio::time::timeout(limit, node.query::<Value>(words)).await {
                    tracing::debug!(node = %node.address, %error, "no label");
                }
            });
        }
        answers.by_ref().take(self.quorum.needed()).count().await;
        let _ = tokio::time::timeout(PATIENCE, answers.count()).await;
    }
}

/// Adds to what a node knows of a lock what stands there for people.
pub(crate) async fn read(node: &Node, keys: &Keys, seen: &mut Inspection) {
    let holder = keys.layout.label(seen.holder.as_deref().unwrap_or_default());
    if let Ok([label, broken]) = node.get(&[holder, of_break(keys)]).await.as_deref() {
        (seen.label, seen.broken) = (text(label).and_then(Label::read), text(broken).and_then(Label::read));
    }
}

/// The waiters that this node lists, in order.
pub(crate) async fn waiters(node: &Node, keys: &Keys) -> Vec<Waiter> {
    let show = ("EVAL", &*keys.layout.show.text, 1, &keys.lock, MAX_WAITERS);
    let listed: Vec<(String, u64)> = node.query(show).await.unwrap_or_else(|error| {
        tracing::debug!(node = %node.address, %error, "no wait list");
        Default::default()
    });
    let waiter = |(member, ticket): (String, u64)| {
        let [client, serial, _, label] = member.splitn(4, ' ').collect::<Vec<_>>()[..] else { return None };
        Some(Waiter { id: format!("{client}-{serial}"), ticket, label: Label::read(label)? })
    };
    listed.into_iter().filter_map(waiter).collect()
}

fn millis(life: Duration) -> u64 {
    u64::try_from(life.as_millis()).unwrap_or(u64::MAX).max(1)
}
