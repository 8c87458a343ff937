//! String commands.

use crate::node::dispatch::Call;
use crate::node::reply::{Fault, Reply};

pub(super) fn get(call: &mut Call<'_>) -> Result<Reply, Fault> {
    let key = &call.args[1];
    Ok(Reply::bulk_or_null(call.state.space.string(key)?))
}

pub(super) fn mget(call: &mut Call<'_>) -> Result<Reply, Fault> {
    let value = |key: &bytes::Bytes| Reply::bulk_or_null(call.state.space.string(key).ok().flatten());
    Ok(Reply::Array(call.args[1..].iter().map(value).collect()))
}

pub(super) fn strlen(call: &mut Call<'_>) -> Result<Reply, Fault> {
    let string = call.state.space.string(&call.args[1])?;
    Ok(Reply::count(string.map_or(0, |string| string.len())))
}

/// The options of SET.
#[derive(Default)]
struct SetOptions {
    only_if_absent: bool,
    ends: Option<u64>,
}

impl SetOptions {
    fn parse(call: &Call<'_>) -> Result<Self, Fault> {
        let mut options = Self::default();
        let mut life = None;
        let mut at = 3;
        while at < call.args.len() {
            let word = call.word(at);
            match word.as_str() {
                "nx" => options.only_if_absent = true,
                "ex" | "px" | "pxat" if life.is_none() && at + 1 < call.args.len() => {
                    at += 1;
                    life = Some((word, at));
                }
                _ => return Err(Fault::SYNTAX),
            }
            at += 1;
        }
        // As in Redis, a syntax error takes precedence over an invalid number.
        if let Some((word, at)) = life {
            let unit = if word == "ex" { 1000 } else { 1 };
            let from = if word == "pxat" { 0 } else { call.now() };
            options.ends = Some(end_of_life(call.integer(at)?, unit, from)?);
        }
        Ok(options)
    }
}

/// The time `amount` units of `unit` milliseconds after `from`, in milliseconds since the Unix epoch.
fn end_of_life(amount: i64, unit: i64, from: u64) -> Result<u64, Fault> {
    let invalid = Fault::new("ERR invalid expire time in 'set' command");
    let millis = amount.checked_mul(unit).filter(|&millis| millis > 0);
    let end = millis.and_then(|millis| millis.checked_add(i64::try_from(from).unwrap_or(i64::MAX)));
    end.map(i64::unsigned_abs).ok_or(invalid)
}

pub(super) fn set(call: &mut Call<'_>) -> Result<Reply, Fault> {
    let options = SetOptions::parse(call)?;
    let (key, data) = (&call.args[1], &call.args[2]);
    let space = &mut call.state.space;
    if options.only_if_absent && space.contains(key) {
        return Ok(Reply::Null);
    }
    space.put_string(key, data, options.ends);
    Ok(Reply::OK)
}
