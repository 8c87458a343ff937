//! All locks of a node, found by looking at its keys.
//!
//! An index would cost every acquisition something, and people look at all locks rarely. The keys are
//! asked for in steps, so that no client of the node waits for long, whatever else it keeps.

use std::collections::BTreeMap;
use std::time::Duration;

use super::labels;
use super::node::Node;
use super::restoration::{BROKEN, record_end};
use crate::lease::report::NodeError;
use crate::lease::{Inspection, Label};
use crate::proto::Owner;
use crate::proto::scripts::{Keys, RESERVED, Script};

/// Keys looked at in one step: half a millisecond of a node, or less.
const STEP: usize = 250;

type Found = BTreeMap<String, Inspection>;

/// Key, value, and life in milliseconds.
type Lock = (Vec<u8>, Vec<u8>, i64);

/// The locks behind this prefix, by resource.
pub(super) async fn locks(node: &Node, prefix: &str) -> Result<Vec<(String, Inspection)>, NodeError> {
    // A key may be told twice.
    let (mut found, mut cursor) = (Found::new(), 0_u64);
    let pattern = format!("{}*", escaped(prefix));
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
    keys.retain(|key| !key.starts_with(RESERVED.as_bytes()));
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
        if owner.parse::<Owner>().is_ok() {
            question.cmd("GET").arg(labels::of_owner(&owner));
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
        let resource = key.strip_prefix(prefix).unwrap_or(&key).to_owned();
        found.insert(resource, Inspection { holder: Some(owner), remaining, label, ..Inspection::free() });
    }
    Ok(())
}

/// So that a prefix stands for itself alone.
fn escaped(prefix: &str) -> String {
    prefix
        .chars()
        .flat_map(|char| "*?[]\\".contains(char).then_some('\\').into_iter().chain([char]))
        .collect()
}

/// Removes the lock key if one of these holds it, whichever client set it, and wakes those who wait.
pub(super) async fn evict(node: &Node, keys: &Keys, owners: &[String]) {
    for owner in owners {
        let mut release = owner.parse().map_or_else(|_| redis::pipe(), |owner| record_end(owner, BROKEN));
        release
            .cmd("EVAL")
            .arg(Script::Release.with_wait_list())
            .arg(1)
            .arg(&keys.lock)
            .arg(owner)
            .arg(&keys.channel);
        if let Err(error) = node.query::<redis::Value>(&release).await {
            tracing::warn!(node = %node.address, %error, "the lock was not broken here");
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_prefix_is_no_pattern() {
        assert_eq!(super::escaped("a*b[c]?\\"), "a\\*b\\[c\\]\\?\\\\");
        assert_eq!(super::escaped("jobs:"), "jobs:");
    }
}
