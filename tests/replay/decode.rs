//! Decodes Redis commands and replies into the types of `redfence_proto`.

use redfence_proto::lua::Script;
use redfence_proto::operation::{Ending, Operation, Tombstone};
use redfence_proto::{Owner, Reply, Request, Stand, Ttl};
use redis_protocol::resp3::types::BytesFrame;

/// The script of this digest.
fn script(digest: &str) -> Option<Script> {
    Script::ALL.into_iter().find(|script| redis::Script::new(script.text()).get_hash() == digest)
}

/// Whether this command is a step of a trace, unlike a handshake or a probe.
pub(crate) fn is_lock_request(words: &[String]) -> bool {
    decode_operation(words).is_some()
}

/// Whether this command carries several lock requests.
pub(crate) fn is_batch(words: &[String]) -> bool {
    matches!(words, [name, digest, ..] if name == "EVALSHA" && script(digest).and_then(Script::member).is_some())
}

/// Decodes a command that operates on a lock.
pub(crate) fn decode_operation(words: &[String]) -> Option<Operation> {
    let owner = |at: usize| words.get(at)?.parse::<Owner>().ok();
    let number = |at: usize| words.get(at)?.parse::<u64>().ok();
    let ttl = |at: usize| Ttl::from_millis(number(at)?);
    let request = match words.first()?.as_str() {
        "SET" => Request::AcquireClassic { owner: owner(2)?, ttl: ttl(5)? },
        "EVALSHA" => match script(words.get(1)?)? {
            Script::Acquire if words.get(8)? == "-1" => {
                return Some(Operation::Restore { owner: owner(5)?, ttl: ttl(6)? });
            }
            Script::Acquire => Request::Acquire { owner: owner(5)?, ttl: ttl(6)?, hint: number(8)? },
            Script::Confirm => Request::Confirm { owner: owner(5)?, number: number(6)? },
            Script::Extend => Request::Extend { owner: owner(4)?, ttl: ttl(5)? },
            Script::Release => Request::Release { owner: owner(4)? },
            Script::Renew => return Some(Operation::Renew { owner: owner(5)?, ttl: ttl(6)? }),
            Script::End => {
                let is_break = words.get(9)? == Ending::Broken.as_str();
                let ending = if is_break { Ending::Broken } else { Ending::Released };
                let tombstone = Tombstone { ending, ttl: ttl(8)?, unless: number(10) };
                return Some(Operation::End { owner: owner(5)?, tombstone });
            }
            _ => return None,
        },
        _ => return None,
    };
    Some(Operation::Request(request))
}

/// The session's request that an operation carries out.
pub(crate) const fn request_of(operation: Operation) -> Request {
    match operation {
        Operation::Request(request) => request,
        Operation::Restore { owner, ttl } => Request::Acquire { owner, ttl, hint: 0 },
        Operation::Renew { owner, ttl } => Request::Extend { owner, ttl },
        Operation::End { owner, .. } => Request::Release { owner },
    }
}

/// Removes the key's exact remaining TTL from a reply, because the specification does not count it down here.
pub(crate) fn without_remaining_ttl(request: Request, reply: Reply) -> Reply {
    match (request, reply) {
        (Request::Extend { .. } | Request::Release { .. }, Reply::Mine(vote)) => {
            Reply::Mine(Stand { number: vote.number.min(1), ..vote })
        }
        _ => reply,
    }
}

/// Decodes a node's reply to `request`.
pub(crate) fn decode_reply(request: Request, frame: &BytesFrame) -> Result<Reply, String> {
    let unexpected = || format!("{request:?} was answered with {frame:?}");
    let numbers = || match frame {
        BytesFrame::Array { data, .. } => {
            let number = |frame: &BytesFrame| match frame {
                BytesFrame::Number { data, .. } => Some(*data),
                _ => None,
            };
            data.iter().map(number).collect::<Option<Vec<i64>>>().ok_or_else(unexpected)
        }
        _ => Err(unexpected()),
    };
    let unsigned = |number: i64| u64::try_from(number).map_err(|_| unexpected());
    match (request, frame) {
        (_, BytesFrame::BlobString { data, .. }) => {
            let text = std::str::from_utf8(data).ok().and_then(|text| text.split_once(' '));
            let vote = text.and_then(|(number, epoch)| {
                Some(Stand { number: number.parse().ok()?, epoch: epoch.parse().ok()? })
            });
            vote.map(Reply::Mine).ok_or_else(unexpected)
        }
        (Request::AcquireClassic { .. }, BytesFrame::Null) => Ok(Reply::Taken { number: 0 }),
        (Request::AcquireClassic { .. }, BytesFrame::SimpleString { data, .. }) if data.as_ref() == b"OK" => {
            Ok(Reply::Mine(Stand::CLASSIC))
        }
        (_, BytesFrame::Array { .. }) => match numbers()?.as_slice() {
            [0, number, _, _] => Ok(Reply::Taken { number: unsigned(*number)? }),
            [0] => Ok(Reply::NotMine),
            [-1] => Ok(Reply::Empty),
            [-2] => Ok(Reply::Released),
            _ => Err(unexpected()),
        },
        (Request::Extend { .. }, BytesFrame::Number { data: 1, .. }) => Ok(Reply::Extended),
        (Request::Release { .. }, BytesFrame::Number { data: 1, .. }) => Ok(Reply::Released),
        (Request::Extend { .. } | Request::Release { .. }, BytesFrame::Number { data: 0, .. }) => {
            Ok(Reply::NotMine)
        }
        _ => Err(unexpected()),
    }
}

/// A short label for a request, as in the model's traces.
pub(crate) fn request_label(request: Request) -> &'static str {
    match request {
        Request::Acquire { .. } | Request::AcquireClassic { .. } => "lock?",
        Request::Confirm { .. } => "confirm?",
        Request::Extend { .. } => "extend?",
        Request::Release { .. } => "release",
        _ => "look",
    }
}

/// A short label for a reply.
pub(crate) fn reply_label(reply: Reply) -> String {
    match reply {
        Reply::Mine(Stand::CLASSIC) => "granted".into(),
        Reply::Mine(vote) => format!("granted, counter {}", vote.number),
        Reply::Taken { .. } => "taken".into(),
        Reply::NotMine => "not owner".into(),
        Reply::Empty => "non-voting".into(),
        Reply::Released => "released".into(),
        Reply::Extended => "extended".into(),
        other => format!("{other:?}"),
    }
}
