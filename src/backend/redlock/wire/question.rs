//! One request as a Redis command, and one answer as a reply.

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use redis::{Cmd, ErrorKind, RedisError, RedisWrite, ServerErrorKind, ToRedisArgs, Value};

use super::handshake::greet;
use super::layout::Keys;
use super::loadable::is_unknown_script;
use crate::backend::redlock::nodes::notifications::ReleaseNotice;
use crate::backend::redlock::transport::connection::Connection;
use crate::backend::redlock::waiting::waitlist::Precedence;
use crate::lease::Inspection;
use crate::lease::report::{NodeAnswer, NodeError};
use crate::proto::lua::Script;
use crate::proto::scripts::NODE_RECORD;
use crate::proto::tally::MAX_NODES;
use crate::proto::{NodeId, Operation, Reply, Request, Stand, Ttl};

/// What a node answered: for the state machine, and for people.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Answer {
    pub(crate) reply: Reply,
    pub(crate) answer: NodeAnswer,
}

impl Answer {
    pub(crate) fn failed(error: NodeError) -> Self {
        let reply = match error {
            NodeError::NoAnswer(_) => Reply::Unknown,
            _ => Reply::Refused,
        };
        Self { reply, answer: NodeAnswer::Failed(error) }
    }

    /// The question was sent twice, on two connections: the node may read the other copy later. That
    /// one copy failed, or that the key is another's now, says nothing of the other.
    pub(crate) fn of_two(mut self) -> Self {
        if matches!(self.reply, Reply::Taken { .. } | Reply::Refused) {
            self.reply = Reply::Unknown;
        }
        self
    }
}

/// One request, worded once for all nodes.
#[derive(Debug)]
pub(crate) struct Question {
    /// On which connection to each node it was queued.
    queued: [AtomicU64; MAX_NODES],
    operation: Operation,
    told: ReleaseNotice,
    precedence: Precedence,
    keys: Arc<Keys>,
    /// As it is written.
    command: Vec<u8>,
    /// What is asked in the same message.
    others: Vec<Other>,
}

/// A question that goes along with another.
#[derive(Debug)]
pub(crate) struct Other {
    question: Arc<Question>,
    answer: Mutex<Option<Answer>>,
}

impl Other {
    /// Its answer, if the message had one.
    pub(crate) fn answer(&self) -> Option<Answer> {
        self.answer.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl Question {
    /// A release passes `told` on to whoever waits. A grant may have to wait for its turn.
    pub(crate) fn new(
        keys: &Arc<Keys>,
        operation: Operation,
        told: ReleaseNotice,
        precedence: Precedence,
    ) -> Self {
        let command = match keys.layout.script(&operation, &precedence, false) {
            Some(script) => call("EVALSHA", script.digest(), keys, &operation, told, precedence.argument()),
            None => set(keys, &operation),
        };
        let (keys, command) = (Arc::clone(keys), command.get_packed_command());
        Self { queued: Default::default(), operation, told, precedence, keys, command, others: Vec::new() }
    }

    /// This question, and others that go along with it.
    pub(crate) fn with(&self, others: impl IntoIterator<Item = Arc<Self>>) -> Self {
        let other = |question| Other { question, answer: Mutex::default() };
        Self {
            queued: Default::default(),
            operation: self.operation,
            told: self.told,
            precedence: self.precedence.clone(),
            keys: Arc::clone(&self.keys),
            command: self.command.clone(),
            others: others.into_iter().map(other).collect(),
        }
    }

    pub(crate) fn others(&self) -> &[Other] {
        &self.others
    }

    pub(crate) const fn is_extension(&self) -> bool {
        matches!(self.operation, Operation::Request(Request::Extend { .. }) | Operation::Renew { .. })
    }

    pub(crate) const fn is_release(&self) -> bool {
        matches!(self.operation, Operation::Request(Request::Release { .. }) | Operation::End { .. })
    }

    /// Whether it only asks for how long a lease is valid.
    pub(crate) const fn is_check(&self) -> bool {
        matches!(self.operation, Operation::Renew { ttl: Ttl::MIN, .. })
    }

    /// Whether a node's index should be swept after it: true for one in 256 of those that add a name.
    pub(crate) fn sweeps(&self) -> bool {
        let (Operation::Request(Request::Acquire { owner, .. }) | Operation::End { owner, .. }) =
            self.operation
        else {
            return false;
        };
        owner.to_bits().to_le_bytes().into_iter().fold(0, |sum, byte| sum ^ byte) == 0
    }

    /// Notes where it goes to. A connection does what it is sent in order, so what follows on the same
    /// one cannot overtake it.
    pub(crate) fn queue(&self, node: NodeId, connection: u64) {
        if self.queued[node.index()].swap(connection, Ordering::Relaxed) != 0 {
            self.scatter(node);
        }
    }

    /// From now on it may be done at another moment than in its place on that connection.
    fn scatter(&self, node: NodeId) {
        self.queued[node.index()].store(u64::MAX, Ordering::Relaxed);
    }

    /// The connection on which a node does it; `None` if it was not sent yet, or more than once.
    pub(crate) fn queued(&self, node: NodeId) -> Option<u64> {
        let connection = self.queued[node.index()].load(Ordering::Relaxed);
        (connection != 0 && connection != u64::MAX).then_some(connection)
    }

    /// Whether any copy has left for this node.
    pub(crate) fn was_sent(&self, node: NodeId) -> bool {
        self.queued[node.index()].load(Ordering::Relaxed) != 0
    }

    /// What it asks for, in a word: for traces.
    pub(crate) const fn name(&self) -> &'static str {
        match self.operation {
            Operation::Request(Request::Confirm { .. }) => "confirm",
            _ if self.is_check() => "check",
            _ if self.is_extension() => "extend",
            _ if self.is_release() => "release",
            _ => "acquire",
        }
    }

    /// Whether it sets a key or a counter.
    pub(crate) const fn is_for_a_lock(&self) -> bool {
        !self.is_extension() && !self.is_release()
    }

    /// Whether it may be sent again when nobody knows whether it was done. A release is repeated by the
    /// session, which knows what the answers mean then.
    pub(crate) const fn may_be_repeated(&self) -> bool {
        !self.is_release()
    }

    /// The TTL of the fenced lease that it asks for.
    pub(crate) const fn ttl(&self) -> Option<Ttl> {
        match self.operation {
            Operation::Request(Request::Acquire { ttl, .. })
            | Operation::Restore { ttl, .. }
            | Operation::Renew { ttl, .. } => Some(ttl),
            _ => None,
        }
    }

    /// The command for this connection. It differs where scripts cannot see the server's incarnation.
    fn command_for(&self, connection: &Connection) -> Cow<'_, [u8]> {
        let is_blind = connection.sight().is_blind();
        let script = is_blind.then(|| self.keys.layout.script(&self.operation, &self.precedence, true));
        let Some(script) = script.flatten() else { return Cow::Borrowed(&self.command) };
        let entry = self.precedence.argument();
        Cow::Owned(
            call("EVALSHA", script.digest(), &self.keys, &self.operation, self.told, entry)
                .get_packed_command(),
        )
    }

    /// Discards the answers of the questions that went along, which then share this one's.
    pub(crate) fn void_others(&self) {
        self.others.iter().for_each(|other| drop(other.answer()));
    }

    /// Asks a node on an open connection. `again`: it was asked before, when it voted in this epoch, and may have
    /// done it.
    pub(crate) async fn ask(
        &self,
        node: NodeId,
        connection: &mut Connection,
        again: Option<u64>,
    ) -> Result<Answer, RedisError> {
        if !self.others.is_empty() {
            return Box::pin(self.ask_together(node, connection)).await;
        }
        let answer = connection.ask(&self.command_for(connection)).await.and_then(Value::extract_error);
        match answer {
            Ok(value) if !self.asks_more(&value, again) => Ok(understand(&self.operation, &value)),
            // Rare, and so in a box: each request under way is as large as all that may become of it.
            answer => {
                self.scatter(node);
                Box::pin(self.ask_on(node, connection, again, answer)).await
            }
        }
    }

    /// All in one message. A node that does not know the script is given it with the first of them.
    async fn ask_together(&self, node: NodeId, connection: &mut Connection) -> Result<Answer, RedisError> {
        let (mut own, mut asked) = (None, Vec::with_capacity(1 + self.others.len()));
        asked.push((self, None));
        asked.extend(self.others.iter().map(|other| (&*other.question, Some(&other.answer))));
        while !asked.is_empty() {
            let commands: Vec<_> =
                asked.iter().flat_map(|(question, _)| &question.command).copied().collect();
            let values = connection.ask_all(&commands, asked.len()).await?;
            let mut loaded = false;
            let mut again = Vec::new();
            for ((question, told), value) in asked.into_iter().zip(values) {
                let answer = match value.extract_error() {
                    Ok(value) => understand(&question.operation, &value),
                    Err(error) if loaded && is_unknown_script(&error) => {
                        again.push((question, told));
                        continue;
                    }
                    Err(error) => {
                        loaded |= is_unknown_script(&error);
                        match question.ask_on(node, connection, None, Err(error)).await {
                            Err(error) if error.is_unrecoverable_error() => return Err(error),
                            Err(error) => Answer::failed(explain(&error, true)),
                            Ok(answer) => answer,
                        }
                    }
                };
                match told {
                    None => own = Some(answer),
                    Some(told) => *told.lock().unwrap_or_else(PoisonError::into_inner) = Some(answer),
                }
            }
            asked = again;
        }
        Ok(own.unwrap_or_else(|| Answer::failed(NodeError::NoAnswer("fewer replies than commands".into()))))
    }

    /// Whether an answer leaves a question that another command answers.
    fn asks_more(&self, value: &Value, again: Option<u64>) -> bool {
        match self.operation {
            Operation::Request(Request::Acquire { .. }) => again.is_some() && is_own_key(value),
            // The grant that a restoration makes up for may have been done after all.
            Operation::Restore { .. } => is_own_key(value),
            Operation::Request(Request::AcquireClassic { .. }) => *value == Value::Nil,
            _ => false,
        }
    }

    async fn ask_on(
        &self,
        node: NodeId,
        connection: &mut Connection,
        again: Option<u64>,
        answer: Result<Value, RedisError>,
    ) -> Result<Answer, RedisError> {
        let value = match self.or_by_text(node, connection, answer).await {
            Err(error) if is_wrong_type(&error) => {
                return Ok(Answer::failed(which_key(connection, &self.keys, &error).await));
            }
            answer => answer?,
        };
        if !self.asks_more(&value, again) {
            return Ok(understand(&self.operation, &value));
        }
        match self.operation {
            // The first copy has set the key: what is left to ask is where the node stands.
            Operation::Request(Request::Acquire { owner, .. }) | Operation::Restore { owner, .. } => {
                let confirm = Operation::Request(Request::Confirm { owner, number: 0 });
                let command = call("EVAL", Script::Confirm.text(), &self.keys, &confirm, self.told, None);
                let answer = understand(&confirm, &send(connection, &command).await?);
                // In a later epoch the key may be a rejoin's copy, which is no grant.
                let restores = matches!(self.operation, Operation::Restore { .. });
                let counts =
                    matches!(answer.reply, Reply::Mine(stand) if restores || Some(stand.epoch) == again);
                Ok(if counts { answer } else { Answer { reply: Reply::Unknown, ..answer } })
            }
            Operation::Request(Request::AcquireClassic { owner, .. })
                if again.is_some() && holder(connection, &self.keys).await? == Some(owner.to_string()) =>
            {
                Ok(granted(Stand::CLASSIC))
            }
            _ => why_taken(connection, &self.keys).await,
        }
    }

    /// The answer to EVALSHA, or to EVAL where the node does not know the script (B74: caches are
    /// flushed, nodes are restarted).
    async fn or_by_text(
        &self,
        node: NodeId,
        connection: &mut Connection,
        answer: Result<Value, RedisError>,
    ) -> Result<Value, RedisError> {
        let error = match answer {
            Err(error) if is_unknown_script(&error) => error,
            answer => return answer,
        };
        // It may be another life of the server, behind a connection that a proxy has kept:
        // no vote is loaded there before the greeting.
        if self.keys.layout.is_fenced
            && !matches!(self.operation, Operation::Request(Request::Release { .. }))
        {
            greet(connection, &self.keys.layout, &node).await?.map_err(refusal)?;
        }
        let script =
            self.keys.layout.script(&self.operation, &self.precedence, connection.sight().is_blind());
        let entry = self.precedence.argument();
        let command = call("EVAL", &script.ok_or(error)?.text, &self.keys, &self.operation, self.told, entry);
        send(connection, &command).await
    }
}

/// Asks what a node knows of a lock.
pub(crate) async fn inspect(
    connection: &mut Connection,
    keys: &Arc<Keys>,
) -> Result<Result<Inspection, NodeError>, RedisError> {
    let mut cmd = redis::cmd("EVAL");
    cmd.arg(Script::Inspect.text())
        .arg(2)
        .arg(&keys.lock)
        .arg(&keys.layout.record)
        .arg(keys.slot.to_string());
    let value = match send(connection, &cmd).await {
        Err(error) if is_wrong_type(&error) => return Ok(Err(which_key(connection, keys, &error).await)),
        answer => answer?,
    };
    let Value::Array(parts) = &value else { return Ok(Err(strange(&value))) };
    let [holder, Value::Int(left), number] = parts.as_slice() else { return Ok(Err(strange(&value))) };
    // Every Redlock client sets a TTL. Only an owner value of ours is a lock without one.
    if *left == -1 && !text(holder).is_some_and(is_marked) {
        return Ok(Err(NodeError::NotALock("it holds other data and has no TTL".into())));
    }
    Ok(Ok(Inspection {
        holder: text(holder).map(str::to_owned),
        remaining: u64::try_from(*left).ok().map(Duration::from_millis),
        number: text(number).and_then(|text| text.parse().ok()),
        ..Inspection::free()
    }))
}

/// Whether redfence drew this value, unlike a digest or a UUID of an application.
pub(crate) fn is_marked(value: &str) -> bool {
    value.parse().is_ok_and(|owner: crate::proto::Owner| owner.mark().is_some())
}

/// An argument that is formatted straight into its command.
struct Shown<T>(T);

impl<T: std::fmt::Display> ToRedisArgs for Shown<T> {
    fn write_redis_args<W: ?Sized + RedisWrite>(&self, out: &mut W) {
        out.write_arg_fmt(&self.0);
    }
}

/// The key and its TTL in one step (`R2`).
fn set(keys: &Keys, operation: &Operation) -> Cmd {
    let mut cmd = Cmd::with_capacity(6, 128);
    cmd.arg("SET");
    if let Operation::Request(Request::AcquireClassic { owner, ttl }) = operation {
        cmd.arg(&keys.lock).arg(Shown(owner)).arg("NX").arg("PX").arg(ttl.as_millis());
    }
    cmd
}

fn call(
    name: &str,
    script: &str,
    keys: &Keys,
    operation: &Operation,
    told: ReleaseNotice,
    entry: Option<&str>,
) -> Cmd {
    let mut cmd = Cmd::with_capacity(16, 256 + script.len());
    cmd.arg(name).arg(script);
    match operation {
        Operation::Request(
            Request::Extend { .. } | Request::Release { .. } | Request::AcquireClassic { .. },
        ) => cmd.arg(1).arg(&keys.lock),
        Operation::End { .. } if !keys.layout.is_fenced => cmd.arg(1).arg(&keys.lock),
        _ => cmd.arg(2).arg(&keys.lock).arg(&keys.layout.record),
    };
    cmd.arg(operation.owner().map(Shown));
    match *operation {
        Operation::Request(Request::Acquire { ttl, hint, .. }) => {
            cmd.arg(ttl.as_millis()).arg(Shown(keys.slot)).arg(hint).arg(entry)
        }
        Operation::Restore { ttl, .. } => cmd.arg(ttl.as_millis()).arg(Shown(keys.slot)).arg(-1).arg(entry),
        Operation::Request(Request::Confirm { number, .. }) => cmd.arg(number).arg(Shown(keys.slot)),
        Operation::Request(Request::Extend { ttl, .. }) | Operation::Renew { ttl, .. } => {
            cmd.arg(ttl.as_millis())
        }
        Operation::Request(Request::AcquireClassic { ttl, .. }) => {
            cmd.arg(ttl.as_millis()).arg("").arg("").arg(entry)
        }
        Operation::Request(_) => cmd.arg(&keys.channel).arg(Shown(told)),
        Operation::End { tombstone, .. } => {
            cmd.arg(&keys.channel)
                .arg(Shown(told))
                .arg(tombstone.ttl.as_millis())
                .arg(tombstone.ending.as_str());
            match tombstone.unless {
                Some(epoch) => cmd.arg(epoch),
                None => cmd.arg(if keys.layout.is_fenced { "always" } else { "classic" }),
            }
        }
    };
    cmd
}

/// One command; an error answer is an error.
async fn send(connection: &mut Connection, cmd: &Cmd) -> Result<Value, RedisError> {
    connection.ask(&cmd.get_packed_command()).await?.extract_error()
}

/// Classic SET NX tells only "no". The reasons that waiting cannot cure are worth one more
/// question.
async fn why_taken(connection: &mut Connection, keys: &Keys) -> Result<Answer, RedisError> {
    let mut question = redis::pipe();
    question.cmd("TYPE").arg(&keys.lock).cmd("PTTL").arg(&keys.lock);
    let (kind, left): (String, i64) = question.query_async(connection).await?;
    let not_a_lock = |what: &str| Answer::failed(NodeError::NotALock(what.to_owned()));
    Ok(match (kind.as_str(), left) {
        ("string", -1) => not_a_lock("it has no TTL"),
        ("string" | "none", left) => taken(0, left),
        (other, _) => not_a_lock(&format!("it holds a {other}")),
    })
}

/// By the text as well: inside a script, Redis 6 puts another code in front.
pub(crate) fn is_wrong_type(error: &RedisError) -> bool {
    error.code() == Some("WRONGTYPE") || error.to_string().contains("WRONGTYPE")
}

/// "Wrong type" does not say of which key, and the next step depends on it: that is worth one more
/// question.
pub(crate) async fn which_key(connection: &mut Connection, keys: &Keys, error: &RedisError) -> NodeError {
    let mut question = redis::pipe();
    for key in [&keys.lock, &keys.layout.record] {
        question.cmd("TYPE").arg(key);
    }
    let kinds: Result<(String, String), _> = question.query_async(connection).await;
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

fn granted(stand: Stand) -> Answer {
    Answer { reply: Reply::Mine(stand), answer: NodeAnswer::Granted { number: stand.number } }
}

/// Whether an acquisition found the key set under its own owner.
fn is_own_key(value: &Value) -> bool {
    matches!(array(value), Some([Value::Int(0), _, _, Value::Int(1)]))
}

async fn holder(connection: &mut Connection, keys: &Keys) -> Result<Option<String>, RedisError> {
    let mut cmd = redis::cmd("GET");
    Ok(text(&send(connection, cmd.arg(&keys.lock)).await?).map(str::to_owned))
}

fn taken(number: u64, left: i64) -> Answer {
    let remaining = u64::try_from(left).ok().map(Duration::from_millis);
    Answer { reply: Reply::Taken { number }, answer: NodeAnswer::Taken { remaining } }
}

/// What an answer says; one that says nothing to us is a failure.
fn understand(operation: &Operation, value: &Value) -> Answer {
    read(operation, value).unwrap_or_else(|| Answer::failed(strange(value)))
}

fn read(operation: &Operation, value: &Value) -> Option<Answer> {
    let is_release = matches!(operation, Operation::Request(Request::Release { .. }) | Operation::End { .. });
    let (reply, answer) = match value {
        Value::Okay if matches!(operation, Operation::Request(Request::AcquireClassic { .. })) => {
            return Some(granted(Stand::CLASSIC));
        }
        Value::BulkString(_) => {
            let (number, epoch) = text(value)?.split_once(' ')?;
            let stand = Stand { number: number.parse().ok()?, epoch: epoch.parse().ok()? };
            let answer = match operation {
                Operation::Renew { ttl: Ttl::MIN, .. } => NodeAnswer::Ready,
                Operation::Renew { .. } => NodeAnswer::Extended,
                Operation::End { .. } if stand.number > 0 => NodeAnswer::Released,
                Operation::End { .. } => NodeAnswer::NotMine,
                _ => return Some(granted(stand)),
            };
            (Reply::Mine(stand), answer)
        }
        Value::Int(1) if is_release => (Reply::Released, NodeAnswer::Released),
        Value::Int(1) if matches!(operation, Operation::Request(Request::Extend { .. })) => {
            (Reply::Extended, NodeAnswer::Extended)
        }
        Value::Int(0) => (Reply::NotMine, NodeAnswer::NotMine),
        // The key is set under this very owner, which asks each server once.
        _ if is_own_key(value) => return Some(Answer::failed(NodeError::SameServer(None))),
        _ => match array(value)? {
            [Value::Int(0), _, _, _] if matches!(operation, Operation::Renew { .. }) => {
                (Reply::Taken { number: 0 }, NodeAnswer::NotMine)
            }
            [Value::Int(0), Value::Int(number), Value::Int(left), _] => {
                return Some(taken(u64::try_from(*number).ok()?, *left));
            }
            [Value::Int(0)] => (Reply::NotMine, NodeAnswer::NotMine),
            [Value::Int(-1)] => (Reply::Empty, NodeAnswer::Empty),
            [Value::Int(-2)] => (Reply::Released, NodeAnswer::NotMine),
            _ => return None,
        },
    };
    Some(Answer { reply, answer })
}

pub(crate) fn array(value: &Value) -> Option<&[Value]> {
    match value {
        Value::Array(parts) => Some(parts),
        _ => None,
    }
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

/// An answer that keeps a request from being sent.
fn refusal(error: NodeError) -> RedisError {
    RedisError::from((ErrorKind::Extension, "not greeted", error.to_string()))
}

fn strange(value: &Value) -> NodeError {
    NodeError::Other(format!("unexpected reply: {value:?}"))
}

/// What a server says that lacks something: RESP3 (Redis 6), a command, a database.
fn is_unsupported(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    ["unknown command", "noproto", "db index", "invalid db"].iter().any(|words| text.contains(words))
}

/// What a Sentinel answers to the first command of a lock or a store.
fn is_sentinel(text: &str) -> bool {
    let unknown =
        text.split_once("unknown command ").map_or("", |(_, rest)| rest.trim_start_matches(['\'', '`']));
    ["EVAL", "SET"].iter().any(|command| unknown.starts_with(command))
}

/// Sorts a client error into what it means for the lock. `sent`: the request may have reached the
/// node.
pub(crate) fn explain(error: &RedisError, sent: bool) -> NodeError {
    // On one line, whatever a server has said.
    let text = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    let code = error.code().unwrap_or_default();
    match (error.kind(), code) {
        (ErrorKind::Parse, _) => {
            let text = format!("it does not speak the Redis protocol: {text}");
            if sent { NodeError::NoAnswer(text) } else { NodeError::Unreachable(text) }
        }
        (ErrorKind::AuthenticationFailed, _) | (_, "NOAUTH" | "WRONGPASS") => NodeError::Authentication(text),
        (ErrorKind::Server(ServerErrorKind::NoPerm), _) if text.contains("to access") => {
            NodeError::Denied(format!("{text} (a user that is limited to a key prefix needs that namespace)"))
        }
        (ErrorKind::Server(ServerErrorKind::NoPerm), _) => NodeError::Denied(text),
        (
            ErrorKind::Server(
                ServerErrorKind::Moved
                | ServerErrorKind::Ask
                | ServerErrorKind::CrossSlot
                | ServerErrorKind::ClusterDown,
            ),
            _,
        ) => NodeError::ClusterShard(text),
        (ErrorKind::Server(ServerErrorKind::ReadOnly), _) => NodeError::Replica(text),
        _ if is_sentinel(&text) => NodeError::Unsupported(
            "it does not run scripts; if it is a Sentinel, write redis+sentinel://HOST:PORT/NAME".to_owned(),
        ),
        _ if is_unsupported(&text) => NodeError::Unsupported(text),
        (_, "WRONGTYPE" | "NOTTL") => NodeError::NotALock(text),
        (_, "NEWERFORMAT") => NodeError::NewerFormat(error.detail().unwrap_or_default().to_owned()),
        (_, "OLDERFORMAT") => NodeError::OlderFormat(error.detail().unwrap_or_default().to_owned()),
        (_, "NOTANUMBER") => NodeError::Damaged(text),
        (_, "EXHAUSTED") => NodeError::Exhausted(text),
        // Redis words a denied command inside a script in its own way, by version.
        (ErrorKind::Server(_) | ErrorKind::Extension, _)
            if ["can't run this command", "ACL failure", "NOPERM"]
                .iter()
                .any(|words| text.contains(words)) =>
        {
            NodeError::Denied(text)
        }
        (ErrorKind::Server(_) | ErrorKind::Extension, _) if text.contains("WRONGTYPE") => {
            NodeError::NotALock(text)
        }
        (ErrorKind::Server(_) | ErrorKind::Extension, _) => NodeError::Other(text),
        _ if sent => NodeError::NoAnswer(text),
        _ => NodeError::Unreachable(text),
    }
}
