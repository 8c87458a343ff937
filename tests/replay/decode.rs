//! Selects the commands that are steps of a trace, and decodes and labels their replies.

use redfence_proto::lua::Script;
use redfence_proto::{Operation, Reply, Request, Stand};
use redfence_testing::call::{self, NodeCall};
use redfence_testing::resp::Frame;

/// Whether this command carries several lock requests.
pub(crate) fn is_batch(words: &[String]) -> bool {
    call::parse(words).iter().flatten().any(|call| call.script.and_then(Script::member).is_some())
}

/// Decodes a command that operates on one lock. Unlike a handshake or a probe, it is a step of a trace.
pub(crate) fn decode_operation(words: &[String]) -> Option<Operation> {
    match call::parse(words)?.pop()?.call {
        NodeCall::Operation(operation) if operation.owner().is_some() && !is_batch(words) => Some(operation),
        _ => None,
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
pub(crate) fn decode_reply(request: Request, frame: &Frame) -> Result<Reply, String> {
    let unexpected = || format!("{request:?} was answered with {frame:?}");
    let unsigned = |number: i64| u64::try_from(number).map_err(|_| unexpected());
    match (request, frame) {
        (_, Frame::Bulk(data)) => {
            let text = std::str::from_utf8(data).ok().and_then(|text| text.split_once(' '));
            let vote = text.and_then(|(number, epoch)| {
                Some(Stand { number: number.parse().ok()?, epoch: epoch.parse().ok()? })
            });
            vote.map(Reply::Mine).ok_or_else(unexpected)
        }
        (Request::AcquireClassic { .. }, Frame::Null) => Ok(Reply::Taken { number: 0 }),
        (Request::AcquireClassic { .. }, Frame::Simple(text)) if text == "OK" => {
            Ok(Reply::Mine(Stand::CLASSIC))
        }
        (_, Frame::Array(items)) => match items[..] {
            [Frame::Int(0), Frame::Int(number), Frame::Int(_), Frame::Int(_)] => {
                Ok(Reply::Taken { number: unsigned(number)? })
            }
            [Frame::Int(0)] => Ok(Reply::NotMine),
            [Frame::Int(-1)] => Ok(Reply::Empty),
            [Frame::Int(-2)] => Ok(Reply::Released),
            _ => Err(unexpected()),
        },
        (Request::Extend { .. }, Frame::Int(1)) => Ok(Reply::Extended),
        (Request::Release { .. }, Frame::Int(1)) => Ok(Reply::Released),
        (Request::Extend { .. } | Request::Release { .. }, Frame::Int(0)) => Ok(Reply::NotMine),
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
