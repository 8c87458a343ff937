//! The handshake and the steps of a join, on a node record of the current version.

use bytes::Bytes;

use super::store::{CHECKED, LockStore, TRUSTED, parse_u64};
use crate::node::reply::{ErrorReply, Reply};
use crate::node::state::State;
use crate::proto::node::Store;
use crate::proto::node::lua::QUARANTINE;
use crate::proto::values::validity::Ttl;
use crate::proto::values::{MAX_COUNTER, Request, Terms};

/// Runs the join script. Returns `None`, which leaves it to Lua, for unusual arguments or while an older node
/// record is being converted.
pub(super) fn run(state: &mut State, record: &Bytes, step: &[Bytes]) -> Option<Result<Reply, ErrorReply>> {
    let wants_history = matches!(step, [name] if name == "history");
    let step = if step.is_empty() || wants_history { None } else { Some(parse(step)?) };
    let now = i64::try_from(state.keyspace.now().checked_mul(1_000)?).ok()?;
    let quarantine = state.keyspace.remaining_ttl(QUARANTINE.as_bytes());
    let run_id = state.identity.run_id.to_string();
    let process = format!("{run_id}.");
    let mut node = LockStore::new(state, b"", Some(record), b"")?;
    if node.field(b"scan").is_some() {
        return None;
    }

    let voted = node.record().ok()?.epoch.is_some();
    let is_same_process = node.field(b"incarnation").is_some_and(|old| old.starts_with(process.as_bytes()));
    node.join(Request::Handshake { longest: Ttl::MIN }).ok()?;
    if node.field(b"version").is_some() {
        node.record_incarnation();
    }
    let before = node.record().ok()?.epoch;
    let events = match (voted && before.is_none(), is_same_process) {
        (false, _) => "",
        (true, true) => {
            node.put(b"process", run_id.as_bytes());
            "replication"
        }
        (true, false) => "restart",
    };

    if let Some((request, recorded)) = step {
        let progress = node.field(b"progress").map_or(&b"0"[..], |progress| progress);
        let has_conflict_lists = node.field(b"conflicts").is_some_and(|conflicts| conflicts == progress);
        node.join(request).ok()?;
        let epoch_changed = node.record().ok()?.epoch != before;
        let updates_seats =
            epoch_changed || matches!(request, Request::Raise { from, .. } if before == Some(from));
        if let Some(seating) = recorded.first().filter(|seating| updates_seats && !seating.is_empty()) {
            node.put(b"seating", seating);
        }
        if updates_seats && let Some(lineage) = recorded.get(1) {
            node.put(b"lineage", lineage);
        }
        if epoch_changed && before.is_none() && has_conflict_lists {
            node.put(b"conflicts", b"0");
        }
        if epoch_changed && before.is_none() && quarantine != -2 {
            node.put(b"quarantine", b"1");
        }
    }

    let field = |name: &str| Reply::bulk_or_null(node.field(name.as_bytes()));
    let mut reply = Vec::from(["vote", "claim", "high", "cluster", "nodes", "ttl", "restarts"].map(field));
    reply.push(Reply::bulk(&node.incarnation));
    reply.extend(["seating", "progress", "scan"].map(field));
    let time = if node.field(b"vote").is_some() { 0 } else { now };
    reply.extend([Reply::Int(quarantine.saturating_add(1).max(0)), Reply::Int(time), Reply::bulk(events)]);
    if wants_history {
        let is_same_process = node.field(b"process").is_some_and(|process| process == run_id.as_bytes());
        reply.extend([field("lineage"), Reply::Int(is_same_process.into())]);
    }
    Some(Ok(Reply::Array(reply)))
}

/// Parses the arguments of a join step. Returns its request, and the seats and lineage to record.
fn parse(step: &[Bytes]) -> Option<(Request, &[Bytes])> {
    let number = |text: &Bytes| parse_u64(text).filter(|number| *number <= MAX_COUNTER);
    let (name, rest) = step.split_first()?;
    Some(match (&name[..], rest) {
        (b"claim", [epoch, ..]) => (Request::Claim { epoch: number(epoch)? }, &[][..]),
        (b"begin", [epoch, ..]) => (Request::Begin { epoch: number(epoch)? }, &[][..]),
        (b"forget", [from] | [from, _]) if from != "0" => {
            (Request::Forget { from: number(from)? }, &rest[1..])
        }
        (b"raise", [from, epoch, _, ..]) => {
            (Request::Raise { from: number(from)?, epoch: number(epoch)? }, &rest[2..])
        }
        (b"admit", [epoch, floor, cluster, nodes, longest, restarts, _, ..])
            if restarts == TRUSTED || restarts == CHECKED =>
        {
            let terms = Terms {
                cluster: number(cluster)?,
                nodes: u8::try_from(number(nodes)?).ok()?,
                longest: number(longest)?,
                trusts_restarts: restarts == TRUSTED,
            };
            (Request::Admit { epoch: number(epoch)?, floor: number(floor)?, terms }, &rest[6..])
        }
        _ => return None,
    })
}
