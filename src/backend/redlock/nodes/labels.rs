//! Information for operators: who holds a lock, who waits for it, and why it was broken.
//!
//! No lock decision depends on it, so a node that fails or is slow is skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use redis::{ToRedisArgs, Value};

use super::cluster::Cluster;
use super::node::Node;
use crate::backend::redlock::wire::layout::Keys;
use crate::backend::redlock::wire::reply::text;
use crate::lease::{Inspection, Label, Waiter};
use crate::proto::primitives::role::Role;
use crate::proto::{NodeId, NodeSet, Owner};

/// How much of a wait list is shown.
const MAX_WAITERS: usize = 1_000;

/// Of how many servers the waiters are shown.
const MAX_SERVERS: usize = 256;

/// How long a broken lock is remembered.
const BREAK_RECORD_TTL: Duration = Duration::from_hours(7 * 24);

/// How long to wait for the other nodes once a majority has answered.
const MINORITY_TIMEOUT: Duration = Duration::from_millis(500);

fn break_key(keys: &Keys) -> String {
    keys.layout.own(format_args!("broken:{}", keys.lock))
}

impl Cluster {
    /// Stores the holder's label for the TTL of its keys. Without `label`, it extends the one that another
    /// process has written, and copies it to the nodes that lack it.
    pub(crate) async fn write_label(&self, owner: Owner, label: Option<&Label>, validity: Duration) {
        let key = self.layout.label(owner);
        // The keys' TTL is slightly longer than the lease's validity.
        let ttl_ms = millis(validity + validity / 50 + Duration::from_millis(100));
        if let Some(label) = label {
            self.broadcast(("SET", key, label.written(), "PX", label_ttl_ms(owner, ttl_ms))).await;
            return;
        }
        let replies = self.broadcast(("PEXPIRE", &key, label_ttl_ms(owner, ttl_ms))).await;
        let nodes_with = |found| {
            replies.iter().filter(move |(_, reply)| *reply == Value::Int(found)).map(|(node, _)| *node)
        };
        self.copy_label(owner, ttl_ms, nodes_with(1).collect(), nodes_with(0).collect());
    }

    /// Copies a label in the background, for a lock that has this many milliseconds left.
    pub(crate) fn copy_label(&self, owner: Owner, ttl_ms: u64, sources: NodeSet, targets: NodeSet) {
        if sources.is_empty() || targets.is_empty() {
            return;
        }
        let nodes =
            |set: NodeSet| set.iter().map(|id| Arc::clone(&self.nodes[id.index()])).collect::<Vec<_>>();
        let key = self.layout.label(owner);
        let sources = nodes(sources);
        let targets = nodes(targets);
        let ttl_ms = label_ttl_ms(owner, ttl_ms);
        let copying = async move {
            let mut reads: FuturesUnordered<_> =
                sources.iter().map(|node| node.query::<Option<String>>(("GET", &key))).collect();
            while let Some(read) = reads.next().await {
                let Ok(Some(label)) = read else { continue };
                join_all(
                    targets.iter().map(|node| node.query::<Value>(("SET", &key, &label, "NX", "PX", ttl_ms))),
                )
                .await;
                break;
            }
        };
        self.tasks.spawn(tokio::time::timeout(self.limits.connect.max(MINORITY_TIMEOUT) * 2, copying));
    }

    /// Records why a lock was broken.
    pub(crate) async fn note_break(&self, keys: &Keys, reason: &Label) {
        self.broadcast(("SET", break_key(keys), reason.written(), "PX", millis(BREAK_RECORD_TTL))).await;
    }

    /// Stores the text in which a server lists its waiters. An empty one removes it.
    pub(crate) async fn post_waiters(&self, server: &str, text: &str, ttl: Duration) {
        let servers = self.waiting_servers_key();
        let key = format!("{servers}:{server}");
        if text.is_empty() {
            join(self.broadcast(("ZREM", &servers, server)), self.broadcast(("DEL", &key))).await;
            return;
        }
        let listing = async {
            self.broadcast(("ZADD", &servers, 0, server)).await;
            self.broadcast(("PEXPIRE", &servers, millis(ttl))).await;
        };
        join(listing, self.broadcast(("SET", &key, text, "PX", millis(ttl)))).await;
    }

    /// The texts of [`post_waiters`](Self::post_waiters), by server.
    pub(crate) async fn posted_waiters(&self) -> BTreeMap<String, String> {
        let servers = self.waiting_servers_key();
        let mut names = BTreeSet::new();
        for (_, reply) in self.broadcast(("ZRANGE", &servers, 0, MAX_SERVERS - 1)).await {
            names.extend(redis::from_redis_value::<Vec<String>>(reply).unwrap_or_default());
        }
        let read = async |server: String| {
            let replies = self.broadcast(("GET", format!("{servers}:{server}"))).await;
            let posted = replies.iter().find_map(|(_, reply)| text(reply))?;
            Some((server, posted.to_owned()))
        };
        join_all(names.into_iter().map(read)).await.into_iter().flatten().collect()
    }

    fn waiting_servers_key(&self) -> String {
        self.layout.own(format_args!("waiting-at:{}", self.settings.prefix))
    }

    /// Sends a command to all nodes, and returns the replies that arrive in time.
    async fn broadcast(&self, arguments: impl ToRedisArgs) -> Vec<(NodeId, Value)> {
        let arguments = &arguments.to_redis_args();
        let limit = self.limits.connect.max(MINORITY_TIMEOUT);
        let mut answers = FuturesUnordered::new();
        for node in &self.nodes {
            answers.push(async move {
                let reply = tokio::time::timeout(limit, node.query::<Value>(arguments)).await.ok()?;
                let reply =
                    reply.inspect_err(|error| tracing::debug!(node = %node.address, %error, "no label"));
                Some((node.id, reply.ok()?))
            });
        }
        let mut replies: Vec<_> = answers.by_ref().take(self.quorum.needed()).collect().await;
        replies.extend(answers.take_until(tokio::time::sleep(MINORITY_TIMEOUT)).collect::<Vec<_>>().await);
        replies.into_iter().flatten().collect()
    }
}

/// Adds the holder's label and the reason for the last break to an inspection.
pub(crate) async fn read(node: &Node, keys: &Keys, inspection: &mut Inspection) {
    let holder = keys.layout.label(inspection.holder.as_deref().unwrap_or_default());
    if let Ok([label, broken]) = node.get(&[holder, break_key(keys)]).await.as_deref() {
        inspection.label = text(label).and_then(Label::read);
        inspection.broken = text(broken).and_then(Label::read);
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

/// The TTL of a label, which for a leader is three times the lock's. A leader's process can die between
/// extending the lock and extending the label, and the label may be the only copy of the leader's value.
fn label_ttl_ms(owner: Owner, lock_ttl_ms: u64) -> u64 {
    if Role::Leader.is_recorded_in(owner) { lock_ttl_ms.saturating_mul(3) } else { lock_ttl_ms }
}

fn millis(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1)
}
