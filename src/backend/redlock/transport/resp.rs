//! Parses RESP3 replies in place. The client library's parser allocates several times for each reply, and
//! builds an error whenever it reaches the end of what has arrived.

use redis::{ErrorKind, PushKind, RedisError, Value};

/// Deeper values are refused, so that a server cannot exhaust the stack.
const MAX_DEPTH: u8 = 32;

/// The bytes with which a RESP3 value can begin.
const TYPE_BYTES: &[u8] = b":$*>~%|=!+-_,#(";

#[derive(Debug)]
pub(super) enum Unparsed {
    Incomplete,
    Invalid(RedisError),
}

/// Takes one value from the start of `input`, without its attributes.
pub(super) fn parse(input: &mut &[u8]) -> Result<Value, Unparsed> {
    let mut rest = *input;
    let value = value(&mut rest, MAX_DEPTH)?;
    *input = rest;
    Ok(value)
}

fn value(input: &mut &[u8], depth: u8) -> Result<Value, Unparsed> {
    let invalid = || Unparsed::Invalid((ErrorKind::Parse, "the reply is not RESP3").into());
    let start = *input;
    let kind = *input.first().ok_or(Unparsed::Incomplete)?;
    if depth == 0 || !TYPE_BYTES.contains(&kind) {
        return Err(invalid());
    }
    let depth = depth - 1;
    let end = start.windows(2).position(|pair| pair == b"\r\n").ok_or(Unparsed::Incomplete)?;
    *input = &start[end + 2..];
    let number =
        || str::from_utf8(&start[1..end]).ok().and_then(|text| text.parse::<i64>().ok()).ok_or_else(invalid);
    let length = || usize::try_from(number()?).map_err(|_| invalid());
    let mut items = |count| (0..count).map(|_| value(input, depth)).collect::<Result<Vec<_>, _>>();
    match kind {
        b':' => return Ok(Value::Int(number()?)),
        b'$' | b'*' if number()? < 0 => return Ok(Value::Nil),
        b'*' => return Ok(Value::Array(items(length()?)?)),
        b'~' => return Ok(Value::Set(items(length()?)?)),
        b'>' => return push(items(length()?)?).ok_or_else(invalid),
        b'%' | b'|' => {
            let mut items = items(length()?.saturating_mul(2))?.into_iter();
            let pairs = std::iter::from_fn(|| items.next().zip(items.next())).collect();
            return if kind == b'%' { Ok(Value::Map(pairs)) } else { value(input, depth) };
        }
        b'$' | b'=' | b'!' => {
            let blob = input.split_off(..length()?.saturating_add(2)).ok_or(Unparsed::Incomplete)?;
            let blob = blob.strip_suffix(b"\r\n").ok_or_else(invalid)?;
            if kind == b'$' {
                return Ok(Value::BulkString(blob.to_vec()));
            }
        }
        b'+' if &start[1..end] == b"OK" => return Ok(Value::Okay),
        _ => {}
    }
    // Errors and the other scalars are rare.
    redis::parse_redis_value(&start[..start.len() - input.len()]).map_err(Unparsed::Invalid)
}

fn push(mut data: Vec<Value>) -> Option<Value> {
    let kind = match redis::from_redis_value::<String>(data.drain(..data.len().min(1)).next()?).ok()? {
        name if name == "message" => PushKind::Message,
        name if name == "subscribe" => PushKind::Subscribe,
        name if name == "unsubscribe" => PushKind::Unsubscribe,
        name => PushKind::Other(name),
    };
    Some(Value::Push { kind, data })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn every_type_is_read_as_the_client_library_reads_it_and_no_prefix_is_a_value() {
        let scalars = ":-7|$0||$4|a|b|$-1|*-1|_|+OK|+PONG|-NOPERM no|,1.5|#t|(12|=6|txt:ab|!5|ERR x|";
        let all = format!("*4|*14|{scalars}~1|:1|%1|+a|*0|>3|$7|message|$1|c|$1|m|")
            .replace('|', "\r\n")
            .into_bytes();
        let followed = [&all[..], b":1"].concat();
        let mut input = &followed[..];
        assert_eq!(
            (parse(&mut input).unwrap(), input),
            (redis::parse_redis_value(&all).unwrap(), &b":1"[..])
        );
        for end in 0..all.len() {
            let mut input = &all[..end];
            assert!(matches!(parse(&mut input), Err(Unparsed::Incomplete)) && input.len() == end, "{end}");
        }
    }

    #[test]
    fn malformed_replies_are_errors() {
        for text in ["HTTP", ":x|", "$1|abc|", "~-1|", ">0|", "#x|", &"*1|".repeat(100)] {
            let text = text.replace('|', "\r\n");
            assert_matches!(parse(&mut text.as_bytes()), Err(Unparsed::Invalid(_)), "{text}");
        }
    }
}
