//! String commands.

use crate::node::dispatch::Call;
use crate::node::reply::{ErrorReply, Reply};

pub(super) fn get(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let key = &call.args[1];
    Ok(Reply::bulk_or_null(call.state.keyspace.string(key)?))
}

pub(super) fn mget(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let value = |key: &bytes::Bytes| Reply::bulk_or_null(call.state.keyspace.string(key).ok().flatten());
    Ok(Reply::Array(call.args[1..].iter().map(value).collect()))
}

pub(super) fn strlen(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let string = call.state.keyspace.string(&call.args[1])?;
    Ok(Reply::count(string.map_or(0, |string| string.len())))
}

/// The options of SET.
#[derive(Default)]
struct SetOptions {
    only_if_absent: bool,
    only_if_present: bool,
    expires_at: Option<u64>,
}

impl SetOptions {
    fn parse(call: &Call<'_>) -> Result<Self, ErrorReply> {
        let mut options = Self::default();
        let mut ttl_option = None;
        let mut at = 3;
        while at < call.args.len() {
            let word = call.word(at);
            match word.as_str() {
                "nx" if !options.only_if_present => options.only_if_absent = true,
                "xx" if !options.only_if_absent => options.only_if_present = true,
                "ex" | "px" | "pxat" if ttl_option.is_none() && at + 1 < call.args.len() => {
                    at += 1;
                    ttl_option = Some((word, at));
                }
                _ => return Err(ErrorReply::SYNTAX),
            }
            at += 1;
        }
        // As in Redis, a syntax error takes precedence over an invalid number.
        if let Some((word, at)) = ttl_option {
            let unit = if word == "ex" { 1000 } else { 1 };
            let from = if word == "pxat" { 0 } else { call.now() };
            options.expires_at = Some(expiry_time(call.integer(at)?, unit, from)?);
        }
        Ok(options)
    }
}

/// The time `amount` units of `unit` milliseconds after `from`, in milliseconds since the Unix epoch.
fn expiry_time(amount: i64, unit: i64, from: u64) -> Result<u64, ErrorReply> {
    let invalid = ErrorReply::new("ERR invalid expire time in 'set' command");
    let millis = amount.checked_mul(unit).filter(|&millis| millis > 0);
    let end = millis.and_then(|millis| millis.checked_add(i64::try_from(from).unwrap_or(i64::MAX)));
    end.map(i64::unsigned_abs).ok_or(invalid)
}

pub(super) fn set(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let options = SetOptions::parse(call)?;
    let key = &call.args[1];
    let data = &call.args[2];
    let keyspace = &mut call.state.keyspace;
    if options.only_if_absent && keyspace.contains(key) {
        return Ok(Reply::Null);
    }
    if options.only_if_present && !keyspace.contains(key) {
        // This is how clients ask whether writes are accepted. Redis refuses it too when its log cannot grow.
        let space = call.state.log_path.as_deref().map_or(Ok(()), crate::disk::require_space);
        return space.map(|()| Reply::Null).map_err(|error| format!("MISCONF {error}").into());
    }
    keyspace.put_string(key, data, options.expires_at);
    Ok(Reply::OK)
}
