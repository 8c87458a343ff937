//! What the replies of a node mean, and the further reads that explain some of them.

use std::time::Duration;

use futures_util::future::try_join;
use redis::{RedisError, Value};

use super::layout::Keys;
use crate::backend::redlock::transport::Connection;
use crate::lease::Inspection;
use crate::lease::report::{NodeAnswer, NodeError};
use crate::net::redis_error::explain;
use crate::proto::Vote;
use crate::proto::connection::lane::{Effect, Outcome};
use crate::proto::node::keys::NODE_RECORD;
use crate::proto::node::lua::Script;
use crate::proto::redlock::{Operation, Reply};

/// A node's reply, in the forms for the state machine and for reports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Answer {
    pub(crate) reply: Reply,
    pub(crate) answer: NodeAnswer,
    pub(crate) delivery: Delivery,
}

/// How often a request was sent to its node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Delivery {
    Once,
    /// Once, and it was executed, but must not count.
    Voided,
    /// On two connections. The node may execute the unanswered copy later.
    Twice,
    /// Twice, and the second copy of a grant found a key that the first may have set.
    ReplyLost,
}

impl Answer {
    pub(crate) const fn new(reply: Reply, answer: NodeAnswer) -> Self {
        Self { reply, answer, delivery: Delivery::Once }
    }

    pub(crate) fn failed(error: NodeError) -> Self {
        let reply = match error {
            NodeError::NoAnswer(_) => Reply::Unknown,
            _ => Reply::Refused,
        };
        Self::new(reply, NodeAnswer::Failed(error))
    }

    /// The answer to a request that was executed but must not count. Its key has to be released.
    pub(crate) fn voided(error: NodeError) -> Self {
        Self { reply: Reply::Unknown, answer: NodeAnswer::Failed(error), delivery: Delivery::Voided }
    }

    /// Whether a session may count it, for or against a lease.
    pub(crate) const fn is_counted(&self) -> bool {
        !matches!(self.reply, Reply::NoVote | Reply::Refused | Reply::Unknown)
    }

    /// Keeps a session from counting it.
    pub(crate) fn discount(&mut self, error: &NodeError) {
        if self.is_counted() {
            *self = Self { delivery: self.delivery.max(Delivery::Voided), ..Self::voided(error.clone()) };
        }
    }

    pub(crate) fn lost_reply() -> Self {
        let error = NodeError::NoAnswer("the reply to the first try was lost".into());
        Self { delivery: Delivery::ReplyLost, ..Self::failed(error) }
    }

    pub(crate) fn resent(self) -> Self {
        Self { delivery: self.delivery.max(Delivery::Twice), ..self }
    }
}

impl Outcome for Answer {
    fn effect(&self) -> Effect {
        match self.answer {
            NodeAnswer::Released => Effect::Removed,
            NodeAnswer::NotMine => Effect::Absent,
            NodeAnswer::Failed(_) => Effect::Failed,
            _ => Effect::Other,
        }
    }
}

/// Asks what a node knows of a lock.
pub(crate) async fn inspect(
    connection: &Connection,
    keys: &Keys,
) -> Result<Result<Inspection, NodeError>, RedisError> {
    let call = ("EVAL", Script::Inspect.text(), 2, &keys.lock, &keys.layout.record, keys.slot.to_string());
    let value: Value = match connection.query(call).await {
        Err(error) if is_wrong_type(&error) => {
            return Ok(Err(explain_wrong_type(connection, keys, &error).await));
        }
        answer => answer?,
    };
    let Some([holder, Value::Int(left), counter]) = value.as_sequence() else {
        return Ok(Err(unexpected_reply(&value)));
    };
    // Every Redlock client sets a TTL, so a key without one is a lock only if redfence generated its value.
    if *left == -1 && !text(holder).is_some_and(is_marked) {
        return Ok(Err(NodeError::NotALock("it holds other data and has no TTL".into())));
    }
    Ok(Ok(Inspection {
        holder: text(holder).map(str::to_owned),
        remaining: u64::try_from(*left).ok().map(Duration::from_millis),
        counter: text(counter).and_then(|text| text.parse().ok()),
        ..Inspection::free()
    }))
}

/// Whether redfence generated this value, unlike a digest or a UUID of an application.
pub(crate) fn is_marked(value: &str) -> bool {
    value.parse().is_ok_and(|owner: crate::proto::Owner| owner.mark().is_some())
}

/// SET NX gives no reason for a refusal, so read the key to distinguish a held lock from other data.
pub(super) async fn explain_refusal(connection: &Connection, keys: &Keys) -> Result<Answer, RedisError> {
    let (kind, left): (String, i64) =
        try_join(connection.query(("TYPE", &keys.lock)), connection.query(("PTTL", &keys.lock))).await?;
    let not_a_lock = |what: &str| Answer::failed(NodeError::NotALock(what.to_owned()));
    Ok(match (kind.as_str(), left) {
        ("string", -1) => not_a_lock("it has no TTL"),
        ("string" | "none", left) => taken(0, left),
        (other, _) => not_a_lock(&format!("it holds a {other}")),
    })
}

/// Also checks the message, because Redis 6 gives an error inside a script another code.
pub(crate) fn is_wrong_type(error: &RedisError) -> bool {
    error.code() == Some("WRONGTYPE") || error.to_string().contains("WRONGTYPE")
}

/// WRONGTYPE does not name the key, so read both types to distinguish other data from a damaged node record.
pub(crate) async fn explain_wrong_type(
    connection: &Connection,
    keys: &Keys,
    error: &RedisError,
) -> NodeError {
    let kind = |key| connection.query::<String>(("TYPE", key));
    let kinds = try_join(kind(&keys.lock), kind(&keys.layout.record)).await;
    let holds = |what: &str, kind: &str| format!("{what} holds a {kind}");
    match &kinds {
        Ok((lock, _)) if !matches!(lock.as_str(), "string" | "none") => {
            NodeError::NotALock(holds("it", lock))
        }
        Ok((_, record)) if !matches!(record.as_str(), "hash" | "none") => {
            NodeError::Damaged(holds(&keys.layout.record, record))
        }
        _ => explain(error, true),
    }
}

pub(super) fn granted(vote: Vote) -> Answer {
    Answer::new(Reply::Vote(vote), NodeAnswer::Granted { counter: vote.counter })
}

/// Whether an acquisition found the key set under its own owner.
pub(super) fn has_own_key(value: &Value) -> bool {
    matches!(value.as_sequence(), Some([Value::Int(0), Value::Int(_), _, Value::Int(1)]))
}

fn taken(counter: u64, left: i64) -> Answer {
    let remaining = u64::try_from(left).ok().map(Duration::from_millis);
    Answer::new(Reply::Taken { counter }, NodeAnswer::Taken { remaining })
}

/// Decodes a reply. An unexpected one becomes a failure.
pub(super) fn decode(operation: &Operation, value: &Value) -> Answer {
    read(operation, value).unwrap_or_else(|| Answer::failed(unexpected_reply(value)))
}

fn read(operation: &Operation, value: &Value) -> Option<Answer> {
    let is_release = matches!(operation, Operation::Release { .. } | Operation::End { .. });
    let (reply, answer) = match value {
        Value::Okay if matches!(operation, Operation::AcquireClassic { .. }) => {
            return Some(granted(Vote::CLASSIC));
        }
        Value::BulkString(_) => {
            // The number is a counter or a remaining TTL, depending on the script. 0 means none.
            let (number, epoch) = text(value)?.split_once(' ')?;
            let number: u64 = number.parse().ok()?;
            let epoch: u64 = epoch.parse().ok()?;
            let nonzero = |value: u64| (value > 0).then_some(value);
            let held = Reply::Held { remaining_ttl: number, epoch: nonzero(epoch) };
            let ended = Reply::Ended { remaining_ttl: nonzero(number), epoch: nonzero(epoch) };
            match operation {
                Operation::Check { .. } => (held, NodeAnswer::Ready),
                Operation::Renew { .. } => (held, NodeAnswer::Extended),
                Operation::End { .. } if number > 0 => (ended, NodeAnswer::Released),
                Operation::End { .. } => (ended, NodeAnswer::NotMine),
                _ => return Some(granted(Vote { counter: number, epoch })),
            }
        }
        Value::Int(1) if is_release => (Reply::Released, NodeAnswer::Released),
        Value::Int(1) if matches!(operation, Operation::Extend { .. }) => {
            (Reply::Extended, NodeAnswer::Extended)
        }
        Value::Int(0) => (Reply::NotMine, NodeAnswer::NotMine),
        // An attempt sends one grant to each node, so finding its own key means that two addresses reach this
        // server.
        _ if has_own_key(value) => return Some(Answer::failed(NodeError::SameServer(None))),
        _ => match value.as_sequence()? {
            [Value::Int(0), _, _, _]
                if matches!(operation, Operation::Renew { .. } | Operation::Check { .. }) =>
            {
                (Reply::Taken { counter: 0 }, NodeAnswer::NotMine)
            }
            [Value::Int(0), Value::Int(counter), Value::Int(left), _] => {
                return Some(taken(u64::try_from(*counter).ok()?, *left));
            }
            [Value::Int(0)] if matches!(operation, Operation::Acquire { .. } | Operation::Restore { .. }) => {
                (Reply::Tombstone, NodeAnswer::NotMine)
            }
            [Value::Int(0)] => (Reply::NotMine, NodeAnswer::NotMine),
            [Value::Int(-1)] => (Reply::NoVote, NodeAnswer::Empty),
            [Value::Int(-2)] => (Reply::Tombstone, NodeAnswer::NotMine),
            _ => return None,
        },
    };
    Some(Answer::new(reply, answer))
}

pub(crate) fn text(value: &Value) -> Option<&str> {
    match value {
        Value::BulkString(bytes) => std::str::from_utf8(bytes).ok(),
        _ => None,
    }
}

pub(crate) fn damaged(value: &Value) -> NodeError {
    NodeError::Damaged(format!("{NODE_RECORD} holds data that redfence did not write: {value:?}"))
}

pub(super) fn unexpected_reply(value: &Value) -> NodeError {
    NodeError::Other(format!("unexpected reply: {value:?}"))
}
