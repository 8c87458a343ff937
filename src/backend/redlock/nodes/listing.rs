//! Lists the locks of a node, from its index or by scanning its keys.
//!
//! The index lacks the locks of classic mode and of releases before 0.4.0. A scan finds those too, but costs a command
//! for every key on the server, so only a short one follows the index. Keys are read in small steps, so that the node's
//! other clients are not blocked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use redis::{RedisError, Value};

use super::node::Node;
use crate::backend::redlock::transport::{Connection, Fault};
use crate::backend::redlock::wire::layout::{Keys, Layout};
use crate::backend::redlock::wire::reply::{is_marked, text};
use crate::lease::ListFrom;
use crate::lease::report::NodeError;
use crate::lease::{Inspection, Label};
use crate::proto::Owner;
use crate::proto::node::lua::{INDEX, Script, UNLISTED};

/// Keys per step, which takes a node at most about half a millisecond.
const SCAN_COUNT: usize = 250;

/// The steps of the scan that follows the index.
const STEPS_BESIDE_INDEX: u64 = 8;

type Found = BTreeMap<String, Inspection>;

/// The key, its value, and its remaining TTL in milliseconds.
pub(super) type Lock = (String, Vec<u8>, i64);

/// A script that returns a [`Lock`] for each given key whose value has the length of an owner value.
pub(super) const LOCKS: &str = include_str!("locks.lua");

const READ_INDEX: &str = include_str!("index.lua");

/// What one node has listed.
pub(super) struct NodeListing {
    pub(super) found: Found,
    /// Otherwise the node may have more locks outside its index.
    pub(super) is_complete: bool,
}

/// The locks with this prefix, by name.
pub(super) async fn locks(
    node: &Arc<Node>,
    prefix: &str,
    source: ListFrom,
) -> Result<NodeListing, NodeError> {
    if source == ListFrom::Index
        && node.context.layout.is_fenced
        && let Some(mut found) = indexed_locks(node, prefix).await?
    {
        // The index stands alone if the scan fails, as it does for a user who may not scan.
        let is_complete = scan_locks(node, prefix, STEPS_BESIDE_INDEX, &mut found).await.unwrap_or(false);
        return Ok(NodeListing { found, is_complete });
    }
    let mut found = Found::new();
    let is_complete = scan_locks(node, prefix, u64::MAX, &mut found).await?;
    Ok(NodeListing { found, is_complete })
}

/// Reads those of these locks that the node's unfinished scan may have missed, so that it does not report them as free.
pub(super) async fn complete(
    node: &Node,
    prefix: &str,
    names: &BTreeSet<String>,
    mut listing: NodeListing,
) -> Result<Vec<(String, Inspection)>, NodeError> {
    let missed = names.iter().filter(|name| !listing.is_complete && !listing.found.contains_key(*name));
    let keys: Vec<_> =
        missed.map(|name| node.context.layout.namespace.lock(format!("{prefix}{name}"))).collect();
    for keys in keys.chunks(SCAN_COUNT) {
        read_locks(node, prefix, keys, &mut listing.found).await?;
    }
    Ok(listing.found.into_iter().collect())
}

/// `None` if the node's index is incomplete.
async fn indexed_locks(node: &Arc<Node>, prefix: &str) -> Result<Option<Found>, NodeError> {
    let layout = &node.context.layout;
    let keys = &vec![layout.namespace.own(INDEX), layout.namespace.own(UNLISTED), layout.record.clone()];
    let reading = |connection: Connection, _| async move {
        let names = connection.query::<Option<Vec<Vec<u8>>>>(("EVAL", READ_INDEX, keys.len(), keys));
        match join(node.check_server(&connection), names).await {
            (Err(fault @ Fault::Node(NodeError::SameServer(_))), _) => Err(fault),
            (_, names) => Ok(names?),
        }
    };
    let Some(names) = node.link.repeatable(None, reading).await? else { return Ok(None) };
    let lock_prefix = layout.namespace.lock(prefix.to_owned());
    let is_lock = |key: &String| key.starts_with(&lock_prefix) && layout.namespace.lock_name(key).is_some();
    let locks: Vec<String> =
        names.into_iter().filter_map(|name| String::from_utf8(name).ok()).filter(is_lock).collect();
    let mut found = Found::new();
    for keys in locks.chunks(SCAN_COUNT) {
        read_locks(node, prefix, keys, &mut found).await?;
    }
    Ok(Some(found))
}

/// Returns whether the scan has finished within `max_steps`.
async fn scan_locks(
    node: &Arc<Node>,
    prefix: &str,
    max_steps: u64,
    found: &mut Found,
) -> Result<bool, NodeError> {
    let mut cursor = 0_u64;
    let layout = &node.context.layout;
    if layout.is_clustered {
        // Read a key first, to check that this server still has the hash slot. `SCAN` names no key, so even a
        // server that is losing or has lost the slot would answer it.
        node.query::<Value>(("PTTL", layout.placeholder_keys().lock)).await?;
    }
    for _ in 0..max_steps {
        let scanning = |connection, _| async move {
            // A server that fails the handshake can still be listed.
            let check = async { if cursor == 0 { node.check_server(&connection).await } else { Ok(()) } };
            match join(check, scan(&connection, layout, prefix, (cursor, SCAN_COUNT))).await {
                (Err(fault @ Fault::Node(NodeError::SameServer(_))), _) => Err(fault),
                (_, page) => Ok(page?),
            }
        };
        let (next, keys) = node.link.repeatable(None, scanning).await?;
        // COUNT is only a hint, and the embedded node returns all keys at once.
        for keys in keys.chunks(2 * SCAN_COUNT) {
            read_locks(node, prefix, keys, found).await?;
        }
        if next == 0 {
            return Ok(true);
        }
        cursor = next;
    }
    Ok(false)
}

/// Runs one `SCAN` step. Returns the next cursor, and the keys with this prefix that may be locks.
pub(super) async fn scan(
    connection: &Connection,
    layout: &Layout,
    prefix: &str,
    (cursor, count): (u64, usize),
) -> Result<(u64, Vec<String>), RedisError> {
    let scan = ("SCAN", cursor, "MATCH", layout.pattern(prefix), "COUNT", count, "TYPE", "string");
    let (next, keys): (u64, Vec<Vec<u8>>) = connection.query(scan).await?;
    let keys = keys.into_iter().filter_map(|key| String::from_utf8(key).ok());
    Ok((next, keys.filter(|key| layout.namespace.lock_name(key).is_some()).collect()))
}

async fn read_locks(node: &Node, prefix: &str, keys: &[String], found: &mut Found) -> Result<(), NodeError> {
    let layout = &node.context.layout;
    let locks: Vec<Lock> = node.query(("EVAL", LOCKS, keys.len(), keys)).await?;
    let held = locks.into_iter().filter_map(|(key, owner, ttl_ms)| {
        let owner = String::from_utf8(owner).ok()?;
        (is_marked(&owner) || ttl_ms >= 0 && owner.parse::<Owner>().is_ok()).then_some((key, owner, ttl_ms))
    });
    let held: Vec<_> = held.collect();
    let names: Vec<_> = held.iter().map(|(_, owner, _)| layout.label(owner)).collect();
    for ((key, owner, ttl_ms), label) in held.into_iter().zip(node.get(&names).await?) {
        let remaining = u64::try_from(ttl_ms).ok().map(Duration::from_millis);
        let label = text(&label).and_then(Label::read);
        let name = layout.namespace.lock_name(&key).unwrap_or(&key);
        let lock_name = name.trim_prefix(prefix).to_owned();
        found.insert(lock_name, Inspection { holder: Some(owner), remaining, label, ..Inspection::free() });
    }
    Ok(())
}

/// Removes the lock key if another Redlock client has set it to this value, and wakes those who wait.
pub(crate) async fn evict(node: &Node, keys: &Keys, value: &str) {
    let release = ("EVAL", &*keys.layout.get(Script::Release).text, 1, &keys.lock, value, &keys.channel);
    if let Err(error) = node.query::<Value>(release).await {
        tracing::warn!(node = %node.address, %error, "the lock was not broken here");
    }
}
