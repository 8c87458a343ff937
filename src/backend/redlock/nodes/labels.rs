//! What stands at the nodes for people: who holds a lock, who waits for it, and why one was broken by hand.
//!
//! No decision depends on it. A node that cannot keep it is left out, and nobody waits for long.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use redis::Pipeline;

use super::node::Node;
use crate::backend::redlock::wire::layout::{Keys, Layout};
use crate::lease::{Inspection, Label, Waiter};
use crate::proto::Owner;

/// How much of a wait list is shown.
const MAX_WAITERS: usize = 1_000;

/// How long a broken lock is remembered.
const REMEMBERED: Duration = Duration::from_secs(7 * 24 * 3600);

/// How long to wait for the other nodes once a majority has answered.
const PATIENCE: Duration = Duration::from_millis(500);

/// Below the owner value, so that no holder writes over the label of another.
pub(crate) fn of_owner(layout: &Layout, owner: &str) -> String {
    layout.own(format_args!("label:{owner}"))
}

fn of_break(keys: &Keys) -> String {
    keys.layout.own(format_args!("broken:{}", keys.lock))
}

/// Writes down who holds a lock, for as long as its keys live.
pub(crate) async fn sign(nodes: &[Arc<Node>], owner: Owner, label: &Label, validity: Duration) {
    // The keys live a little longer than the holder may rely on.
    let life = validity + validity / 50 + Duration::from_millis(100);
    tell(nodes, &set(&of_owner(&nodes[0].common.layout, &owner.to_string()), label, life)).await;
}

/// A holder whose lock was extended by somebody else still has its name there.
pub(crate) async fn prolong(nodes: &[Arc<Node>], owner: Owner, ttl: Duration) {
    let mut longer = redis::pipe();
    longer.cmd("PEXPIRE").arg(of_owner(&nodes[0].common.layout, &owner.to_string())).arg(millis(ttl));
    tell(nodes, &longer).await;
}

/// Writes down why a lock was broken.
pub(crate) async fn broken(nodes: &[Arc<Node>], keys: &Keys, reason: &Label) {
    tell(nodes, &set(&of_break(keys), reason, REMEMBERED)).await;
}

/// Adds to what a node knows of a lock what stands there for people.
pub(crate) async fn read(node: &Node, keys: &Keys, seen: &mut Inspection) {
    let mut question = redis::pipe();
    let holder = seen.holder.as_deref().unwrap_or_default();
    question.cmd("GET").arg(of_owner(&keys.layout, holder)).cmd("GET").arg(of_break(keys));
    match node.query::<(Option<String>, Option<String>)>(&question).await {
        Ok((label, broken)) => {
            seen.label = label.as_deref().and_then(Label::read);
            seen.broken = broken.as_deref().and_then(Label::read);
        }
        Err(error) => tracing::debug!(node = %node.address, %error, "no labels"),
    }
}

/// The waiters that this node lists, in order.
pub(crate) async fn waiters(node: &Node, keys: &Keys) -> Vec<Waiter> {
    let mut question = redis::pipe();
    question.cmd("EVAL").arg(&*keys.layout.show.text).arg(1).arg(&keys.lock).arg(MAX_WAITERS);
    let (listed,): (Vec<(String, u64)>,) = node.query(&question).await.unwrap_or_else(|error| {
        tracing::debug!(node = %node.address, %error, "no wait list");
        Default::default()
    });
    let waiter = |(member, ticket): (String, u64)| {
        let [client, serial, _, label] = member.splitn(4, ' ').collect::<Vec<_>>()[..] else { return None };
        Some(Waiter { id: format!("{client}-{serial}"), ticket, label: Label::read(label)? })
    };
    listed.into_iter().filter_map(waiter).collect()
}

fn set(key: &str, label: &Label, life: Duration) -> Pipeline {
    let mut set = redis::pipe();
    set.cmd("SET").arg(key).arg(label.written()).arg("PX").arg(millis(life));
    set
}

fn millis(life: Duration) -> u64 {
    u64::try_from(life.as_millis()).unwrap_or(u64::MAX).max(1)
}

async fn tell(nodes: &[Arc<Node>], what: &Pipeline) {
    let tell = |node: &Arc<Node>| {
        let node = Arc::clone(node);
        async move {
            let limit = node.common.limits.connect.max(PATIENCE);
            let told = tokio::time::timeout(limit, node.query::<redis::Value>(what)).await;
            if let Ok(Err(error)) = told {
                tracing::debug!(node = %node.address, %error, "no label");
            }
        }
    };
    let mut answers: FuturesUnordered<_> = nodes.iter().map(tell).collect();
    for _ in 0..=nodes.len() / 2 {
        answers.next().await;
    }
    let _ = tokio::time::timeout(PATIENCE, answers.count()).await;
}
