//! Commands for keys of any type: existence, expiry, listing and deletion.

use bytes::Bytes;

use crate::node::dispatch::Call;
use crate::node::glob;
use crate::node::reply::{ErrorReply, Reply};

pub(super) fn del(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let keyspace = &mut call.state.keyspace;
    Ok(Reply::count(call.args[1..].iter().filter(|key| keyspace.remove(key)).count()))
}

pub(super) fn exists(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let keyspace = &call.state.keyspace;
    Ok(Reply::count(call.args[1..].iter().filter(|key| keyspace.contains(key)).count()))
}

pub(super) fn type_of(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let name = call.state.keyspace.value(&call.args[1]).map_or("none", |value| value.type_name());
    Ok(Reply::Status(name.into()))
}

pub(super) fn pttl(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    Ok(Reply::Int(call.state.keyspace.remaining_ttl(&call.args[1])))
}

pub(super) fn pexpire(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    expire(call, call.now())
}

pub(super) fn pexpireat(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    expire(call, 0)
}

/// Sets the key's expiry to the command's argument, in milliseconds after `from`. A time in the past deletes
/// the key.
fn expire(call: &mut Call<'_>, from: u64) -> Result<Reply, ErrorReply> {
    if let Some(option) = call.args.get(3) {
        return Err(format!("ERR Unsupported option {}", String::from_utf8_lossy(option)).into());
    }
    let name = call.word(0);
    let invalid = || ErrorReply::from(format!("ERR invalid expire time in '{name}' command"));
    let from = i64::try_from(from).unwrap_or(i64::MAX);
    let end = call.integer(2)?.checked_add(from).ok_or_else(invalid)?;
    let key = &call.args[1];
    let keyspace = &mut call.state.keyspace;
    let end = u64::try_from(end).unwrap_or(0);
    let alive = if end <= keyspace.now() { keyspace.remove(key) } else { keyspace.expire_at(key, end) };
    Ok(Reply::flag(alive))
}

pub(super) fn keys(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let pattern = &call.args[1];
    let found = call.state.keyspace.keys().filter(|key| glob::matches(pattern, key));
    Ok(Reply::Array(Reply::bulks(found)))
}

/// Returns all matches in one page, which is valid because `COUNT` is only a hint.
pub(super) fn scan(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let cursor: Option<u64> = std::str::from_utf8(&call.args[1]).ok().and_then(|cursor| cursor.parse().ok());
    cursor.ok_or(ErrorReply::new("ERR invalid cursor"))?;
    let mut pattern = None;
    let mut kind = None;
    for at in (2..call.args.len()).step_by(2) {
        let value = call.args.get(at + 1).ok_or(ErrorReply::SYNTAX)?;
        match call.word(at).as_str() {
            "match" => pattern = Some(value),
            "type" => kind = Some(call.word(at + 1)),
            "count" if call.integer(at + 1)? < 1 => return Err(ErrorReply::SYNTAX),
            "count" => {}
            _ => return Err(ErrorReply::SYNTAX),
        }
    }
    let keyspace = &call.state.keyspace;
    let is_kind = |key: &Bytes| {
        kind.as_ref().is_none_or(|kind| keyspace.value(key).is_some_and(|value| value.type_name() == kind))
    };
    let matches = |key: &Bytes| pattern.is_none_or(|pattern| glob::matches(pattern, key));
    let found = keyspace.keys().filter(|key| matches(key) && is_kind(key));
    Ok(Reply::Array(vec![Reply::bulk("0"), Reply::Array(Reply::bulks(found))]))
}

pub(super) fn flushall(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    call.keyspace().clear();
    Ok(Reply::OK)
}
