//! Simulates a client of release 0.3.0 by running that release's scripts.

use std::time::Duration;

use redfence::{FencingToken, Owner};
use redfence_proto::node::keys::{NODE_RECORD, Slot};
use redfence_testing::{Cluster, Options, RedisServer};
use redis::{RedisResult, Value};

/// The TTL of the old client's leases.
pub(crate) const TTL: Duration = Duration::from_secs(600);

/// Above the clock in microseconds, so a cluster that ignores its records issues smaller tokens.
const FLOOR: &str = "8000000000000000";

/// An owner value with the fixed prefix of release 0.3.0.
pub(crate) fn owner(id: u64) -> Owner {
    Owner::from_bits(0x558e_27fe_7266_8e60 << 64 | u128::from(id))
}

/// Starts three nodes without persistence, and bootstraps them as release 0.3.0 did.
pub(crate) fn start() -> Cluster {
    let nodes = Cluster::with(3, &Options::new().append_only(false));
    for step in [&["claim", "5"][..], &["begin", "5"], &["admit", "5", FLOOR, "5", "3", "1", "checked"], &[]]
    {
        nodes.iter().for_each(|node| drop(join(node, step).expect("a record of version 2")));
    }
    nodes
}

/// The handshake, followed by this step of a join, if any.
pub(crate) fn join(node: &RedisServer, step: &[&str]) -> RedisResult<Value> {
    let ttl = TTL.as_millis().to_string();
    node.try_ask(&[&["EVAL", include_str!("join.lua"), "1", NODE_RECORD, &ttl], step].concat())
}

/// The token, if all nodes grant the lock. Panics if they disagree.
pub(crate) fn acquire(nodes: &Cluster, name: &str, owner: Owner) -> Option<FencingToken> {
    let (owner, ttl, slot) = (owner.to_string(), TTL.as_millis().to_string(), Slot::of(name).to_string());
    let command = ["EVAL", include_str!("acquire.lua"), "2", name, NODE_RECORD, &owner, &ttl, &slot, "0"];
    let token = |node: &RedisServer| {
        let Value::BulkString(vote) = node.ask(&command) else { return None };
        String::from_utf8(vote).ok()?.split_once(' ')?.0.parse().ok().map(FencingToken::from_wire)
    };
    let tokens: Vec<_> = nodes.iter().map(token).collect();
    assert!(tokens.iter().all(|token| *token == tokens[0]), "{tokens:?}");
    tokens[0]
}

/// How many nodes extend the lease.
pub(crate) fn extend(nodes: &Cluster, name: &str, owner: Owner) -> usize {
    let (owner, ttl) = (owner.to_string(), TTL.as_millis().to_string());
    nodes
        .iter()
        .filter(|node| node.ask(&["EVAL", include_str!("extend.lua"), "1", name, &owner, &ttl]))
        .count()
}
