//! Selects the commands that are steps of a trace, and decodes and labels their replies.

use redfence_proto::Vote;
use redfence_proto::node::lua::Script;
use redfence_proto::redlock::{Operation, Reply};
use redfence_testing::call;
use redfence_testing::resp::Frame;

/// Whether this command carries several lock requests.
pub(crate) fn is_batch(words: &[String]) -> bool {
    call::parse(words).iter().flatten().any(|call| call.script.and_then(Script::member).is_some())
}

/// Decodes a command that operates on one lock. Unlike a handshake or a probe, it is a step of a trace.
pub(crate) fn decode_operation(words: &[String]) -> Option<Operation> {
    call::parse(words)?.pop()?.call.operation().filter(|_| !is_batch(words))
}

/// Removes the key's exact remaining TTL from a reply, because the specification does not count it down here.
pub(crate) fn without_remaining_ttl(reply: Reply) -> Reply {
    match reply {
        Reply::Held { epoch, .. } => Reply::Held { remaining_ttl: 1, epoch },
        Reply::Ended { remaining_ttl, epoch } => {
            Reply::Ended { remaining_ttl: remaining_ttl.map(|_| 1), epoch }
        }
        _ => reply,
    }
}

/// Decodes a node's reply to `operation`.
pub(crate) fn decode_reply(operation: Operation, frame: &Frame) -> Result<Reply, String> {
    let unexpected = || format!("{operation:?} was answered with {frame:?}");
    let unsigned = |number: i64| u64::try_from(number).map_err(|_| unexpected());
    let is_grant = matches!(operation, Operation::Acquire { .. } | Operation::Restore { .. });
    match (operation, frame) {
        (_, Frame::Bulk(data)) => decode_pair(operation, data).ok_or_else(unexpected),
        (Operation::AcquireClassic { .. }, Frame::Null) => Ok(Reply::Taken { counter: 0 }),
        (Operation::AcquireClassic { .. }, Frame::Simple(text)) if text == "OK" => {
            Ok(Reply::Vote(Vote::CLASSIC))
        }
        (_, Frame::Array(items)) => match items[..] {
            [Frame::Int(0), Frame::Int(counter), Frame::Int(_), Frame::Int(_)] => {
                Ok(Reply::Taken { counter: unsigned(counter)? })
            }
            [Frame::Int(0)] if is_grant => Ok(Reply::Tombstone),
            [Frame::Int(0)] => Ok(Reply::NotMine),
            [Frame::Int(-1)] => Ok(Reply::NoVote),
            [Frame::Int(-2)] => Ok(Reply::Tombstone),
            _ => Err(unexpected()),
        },
        (Operation::Extend { .. }, Frame::Int(1)) => Ok(Reply::Extended),
        (Operation::Release { .. } | Operation::End { .. }, Frame::Int(1)) => Ok(Reply::Released),
        (Operation::Extend { .. } | Operation::Release { .. } | Operation::End { .. }, Frame::Int(0)) => {
            Ok(Reply::NotMine)
        }
        _ => Err(unexpected()),
    }
}

/// Decodes a counter or a remaining TTL, and an epoch.
fn decode_pair(operation: Operation, data: &[u8]) -> Option<Reply> {
    let (number, epoch) = std::str::from_utf8(data).ok()?.split_once(' ')?;
    let number: u64 = number.parse().ok()?;
    let epoch: u64 = epoch.parse().ok()?;
    let nonzero = |value: u64| (value > 0).then_some(value);
    Some(match operation {
        Operation::Renew { .. } | Operation::Check { .. } => {
            Reply::Held { remaining_ttl: number, epoch: nonzero(epoch) }
        }
        Operation::End { .. } => Reply::Ended { remaining_ttl: nonzero(number), epoch: nonzero(epoch) },
        _ => Reply::Vote(Vote { counter: number, epoch }),
    })
}

/// A short label for a request, as in the model's traces.
pub(crate) fn request_label(operation: Operation) -> &'static str {
    match operation {
        Operation::Acquire { .. } | Operation::AcquireClassic { .. } | Operation::Restore { .. } => "lock?",
        Operation::Confirm { .. } => "confirm?",
        Operation::Renew { .. } | Operation::Extend { .. } => "extend?",
        Operation::Release { .. } | Operation::End { .. } => "release",
        _ => "look",
    }
}

/// A short label for a reply.
pub(crate) fn reply_label(reply: Reply) -> String {
    match reply {
        Reply::Vote(Vote::CLASSIC) => "granted".into(),
        Reply::Vote(vote) => format!("granted, counter {}", vote.counter),
        Reply::Taken { .. } => "taken".into(),
        Reply::NotMine => "not owner".into(),
        Reply::NoVote => "non-voting".into(),
        other => other.to_string(),
    }
}
