//! Hash commands.

use bytes::Bytes;

use crate::node::dispatch::{Call, integer};
use crate::node::reply::{ErrorReply, Reply};

pub(super) fn hset(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let args = call.args;
    if !args.len().is_multiple_of(2) {
        return Err(ErrorReply::new("ERR wrong number of arguments for 'hset' command"));
    }
    let mut new = 0;
    let (pairs, _) = args[2..].as_chunks();
    for [field, value] in pairs {
        new += i64::from(call.keyspace().put_field(&args[1], field, value)?);
    }
    Ok(Reply::Int(new))
}

pub(super) fn hsetnx(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let args = call.args;
    let absent = field(call, &args[2])?.is_none();
    if absent {
        call.keyspace().put_field(&args[1], &args[2], &args[3])?;
    }
    Ok(Reply::flag(absent))
}

fn field<'a>(call: &'a Call<'_>, field: &Bytes) -> Result<Option<&'a Bytes>, ErrorReply> {
    Ok(call.state.keyspace.hash(&call.args[1])?.and_then(|fields| fields.get(field)))
}

pub(super) fn hget(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    Ok(Reply::bulk_or_null(field(call, &call.args[2])?))
}

pub(super) fn hmget(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let fields = call.state.keyspace.hash(&call.args[1])?;
    let value = |field: &Bytes| Reply::bulk_or_null(fields.and_then(|fields| fields.get(field)));
    Ok(Reply::Array(call.args[2..].iter().map(value).collect()))
}

pub(super) fn hkeys(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    Ok(Reply::Array(Reply::bulks(
        call.state.keyspace.hash(&call.args[1])?.into_iter().flat_map(|fields| fields.keys()),
    )))
}

pub(super) fn hexists(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    Ok(Reply::flag(field(call, &call.args[2])?.is_some()))
}

pub(super) fn hdel(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let args = call.args;
    let mut removed = 0;
    for field in &args[2..] {
        removed += i64::from(call.keyspace().remove_field(&args[1], field)?);
    }
    Ok(Reply::Int(removed))
}

pub(super) fn hincrby(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let args = call.args;
    let step = call.integer(3)?;
    let old = match field(call, &args[2])? {
        Some(data) => integer(data).ok_or(ErrorReply::new("ERR hash value is not an integer"))?,
        None => 0,
    };
    let sum = old.checked_add(step).ok_or(ErrorReply::new("ERR increment or decrement would overflow"))?;
    call.keyspace().put_field(&args[1], &args[2], sum.to_string().as_bytes())?;
    Ok(Reply::Int(sum))
}
