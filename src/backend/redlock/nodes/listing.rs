//! All locks of a node, found by looking at its keys.
//!
//! The index is not used, because it lacks the locks of classic mode and of older releases. The keys are
//! asked for in steps, so that no client of the node waits for long, whatever else it keeps.

use std::collections::BTreeMap;
use std::time::Duration;

use super::labels;
use super::node::Node;
use crate::backend::redlock::wire::layout::Keys;
use crate::backend::redlock::wire::reply::is_marked;
use crate::lease::report::NodeError;
use crate::lease::{Inspection, Label};
use crate::proto::Owner;
use crate::proto::lua::Script;

/// Keys looked at in one step: half a millisecond of a node, or less.
const STEP: usize = 250;

type Found = BTreeMap<String, Inspection>;

/// Key, value, and life in milliseconds.
type Lock = (Vec<u8>, Vec<u8>, i64);

/// The locks behind this prefix, by resource.
pub(crate) async fn locks(node: &Node, prefix: &str) -> Result<Vec<(String, Inspection)>, NodeError> {
    // A key may be told twice.
    let (mut found, mut cursor) = (Found::new(), 0_u64);
    let (layout, pattern) = (&node.common.layout, node.common.layout.pattern(prefix));
    if layout.is_clustered {
        // SCAN names no key, so a server that is losing or has lost the slot would answer it.
        node.query::<redis::Value>(redis::pipe().cmd("PTTL").arg(layout.no_resource().lock)).await?;
    }
    loop {
        let mut scan = redis::pipe();
        scan.cmd("SCAN")
            .arg(cursor)
            .arg("MATCH")
            .arg(&pattern)
            .arg("COUNT")
            .arg(STEP)
            .arg("TYPE")
            .arg("string");
        let ((next, keys),): ((u64, Vec<Vec<u8>>),) = node.query(&scan).await?;
        look(node, prefix, keys, &mut found).await?;
        if next == 0 {
            return Ok(found.into_iter().collect());
        }
        cursor = next;
    }
}

async fn look(node: &Node, prefix: &str, mut keys: Vec<Vec<u8>>, found: &mut Found) -> Result<(), NodeError> {
    let layout = &node.common.layout;
    keys.retain(|key| layout.is_lock(key));
    if keys.is_empty() {
        return Ok(());
    }
    let mut question = redis::pipe();
    question.cmd("EVAL").arg(include_str!("locks.lua")).arg(keys.len()).arg(&keys);
    let (locks,): (Vec<Lock>,) = node.query(&question).await?;
    let mut held = Vec::new();
    let mut question = redis::pipe();
    for (key, owner, left) in locks {
        let (Ok(key), Ok(owner)) = (String::from_utf8(key), String::from_utf8(owner)) else { continue };
        if is_marked(&owner) || (left >= 0 && owner.parse::<Owner>().is_ok()) {
            question.cmd("GET").arg(labels::of_owner(layout, &owner));
            held.push((key, owner, left));
        }
    }
    if held.is_empty() {
        return Ok(());
    }
    let texts: Vec<Option<String>> = node.query(&question).await?;
    for ((key, owner, left), text) in held.into_iter().zip(texts) {
        let remaining = u64::try_from(left).ok().map(Duration::from_millis);
        let label = text.as_deref().and_then(Label::read);
        let name = layout.namespace.lock_name(&key).unwrap_or(&key);
        let resource = name.strip_prefix(prefix).unwrap_or(name).to_owned();
        found.insert(resource, Inspection { holder: Some(owner), remaining, label, ..Inspection::free() });
    }
    Ok(())
}

/// Removes the lock key if another Redlock client has set it to this value, and wakes those who wait.
pub(crate) async fn evict(node: &Node, keys: &Keys, value: &str) {
    let mut release = redis::pipe();
    release
        .cmd("EVAL")
        .arg(&*keys.layout.get(Script::Release).text)
        .arg(1)
        .arg(&keys.lock)
        .arg(value)
        .arg(&keys.channel);
    if let Err(error) = node.query::<redis::Value>(&release).await {
        tracing::warn!(node = %node.address, %error, "the lock was not broken here");
    }
}
