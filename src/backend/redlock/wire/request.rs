//! One operation on one lock, as a command of its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redis::{Cmd, RedisError, RedisWrite, ToRedisArgs, Value};

use super::cached_script::lacks_script;
use super::handshake::{self, is_older_format};
use super::layout::Keys;
use super::precedence::{Precedence, ReleaseNotice};
use super::reply::{
    Answer, decode, explain_refusal, explain_wrong_type, granted, has_own_key, is_wrong_type,
};
use crate::backend::redlock::transport::{Connection, Fault};
use crate::lease::report::NodeError;
use crate::net::redis_error::{explain, is_denied_in_script};
use crate::proto::node::lua::Script;
use crate::proto::redlock::{Operation, Reply};
use crate::proto::values::Tombstone;
use crate::proto::values::tally::MAX_NODES;
use crate::proto::{NodeId, Ttl, Vote};

/// Identifies a request by its session and its serial number there, from 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestId {
    pub(crate) session: u64,
    pub(crate) serial: u32,
}

/// One request, shared by all nodes that receive it.
#[derive(Debug)]
pub(crate) struct SessionRequest {
    pub(crate) id: RequestId,
    pub(crate) operation: Operation,
    pub(crate) keys: Arc<Keys>,
    /// Published to waiters, if this is a release.
    pub(super) notice: ReleaseNotice,
    pub(super) precedence: Precedence,
    /// How long a reply may take, if that can be longer than a connection's usual limit.
    pub(crate) patience: Option<Duration>,
    /// On which connection to each node it was queued.
    queued: [AtomicU64; MAX_NODES],
}

impl SessionRequest {
    pub(crate) fn new(
        id: RequestId,
        keys: &Arc<Keys>,
        operation: Operation,
        notice: ReleaseNotice,
        precedence: Precedence,
        patience: Option<Duration>,
    ) -> Self {
        Self {
            id,
            operation,
            keys: Arc::clone(keys),
            notice,
            precedence,
            patience,
            queued: Default::default(),
        }
    }

    /// Whether it extends or checks a lease.
    pub(crate) const fn is_extension(&self) -> bool {
        self.is_check() || matches!(self.operation, Operation::Extend { .. } | Operation::Renew { .. })
    }

    pub(crate) const fn is_release(&self) -> bool {
        matches!(self.operation, Operation::Release { .. } | Operation::End { .. })
    }

    /// Whether it only asks for how long a lease is valid.
    const fn is_check(&self) -> bool {
        matches!(self.operation, Operation::Check { .. } | Operation::CheckClassic { .. })
    }

    /// Whether to remove expired names from the node's index after this request. True for one in 256 of the
    /// requests that add a name.
    pub(crate) fn sweeps(&self) -> bool {
        let (Operation::Acquire { owner, .. } | Operation::End { owner, .. }) = self.operation else {
            return false;
        };
        owner.to_bits().to_le_bytes().into_iter().fold(0, |sum, byte| sum ^ byte) == 0
    }

    /// Records the connection that carries the request to `node`. A later request on the same connection
    /// cannot overtake it.
    pub(crate) fn queue(&self, node: NodeId, connection: u64) {
        if self.queued[node.index()].swap(connection, Ordering::Relaxed) != 0 {
            self.mark_unordered(node);
        }
    }

    /// Records that the request is sent again or needs further commands, so that later requests can overtake
    /// it.
    pub(super) fn mark_unordered(&self, node: NodeId) {
        self.queued[node.index()].store(u64::MAX, Ordering::Relaxed);
    }

    /// The connection that carries the request to `node`; `None` if it was not sent yet, or more than once.
    pub(crate) fn queued(&self, node: NodeId) -> Option<u64> {
        let connection = self.queued[node.index()].load(Ordering::Relaxed);
        (connection != 0 && connection != u64::MAX).then_some(connection)
    }

    /// Whether any copy has left for this node.
    pub(crate) fn was_sent(&self, node: NodeId) -> bool {
        self.queued[node.index()].load(Ordering::Relaxed) != 0
    }

    /// The operation's name in spans.
    pub(crate) const fn name(&self) -> &'static str {
        match self.operation {
            Operation::Confirm { .. } => "confirm",
            _ if self.is_check() => "check",
            _ if self.is_extension() => "extend",
            _ if self.is_release() => "release",
            _ => "acquire",
        }
    }

    /// Whether it sets a key or a counter.
    pub(crate) const fn is_acquisition(&self) -> bool {
        !self.is_extension() && !self.is_release()
    }

    /// The TTL of the fenced lease that it asks for.
    pub(crate) const fn ttl(&self) -> Option<Ttl> {
        match self.operation {
            Operation::Acquire { ttl, .. }
            | Operation::Restore { ttl, .. }
            | Operation::Renew { ttl, .. } => Some(ttl),
            Operation::Check { .. } => Some(Ttl::MIN),
            _ => None,
        }
    }

    /// `info_denied`: scripts cannot see the server's incarnation. `with_text`: the node lacks the script.
    pub(super) fn command(&self, info_denied: bool, with_text: bool) -> Cmd {
        let Keys { lock, slot, channel, layout, .. } = &*self.keys;
        let owner = DisplayArg(self.operation.owner());
        let slot = DisplayArg(slot);
        let entry = self.precedence.argument();
        let script = |script| layout.get(script).name(with_text);
        let notice = (channel, DisplayArg(self.notice));
        // The keys of a script, and its first argument.
        let plain = (1, lock, &owner);
        let fenced = (2, lock, &layout.record, &owner);
        let mut cmd = Cmd::with_capacity(16, 320);
        match self.operation {
            Operation::Acquire { ttl, hint, .. } => cmd.arg((
                layout.acquire(info_denied).name(with_text),
                fenced,
                ttl.as_millis(),
                slot,
                hint,
                entry,
            )),
            Operation::Restore { ttl, .. } => cmd.arg((
                layout.acquire(info_denied).name(with_text),
                fenced,
                ttl.as_millis(),
                slot,
                -1,
                entry,
            )),
            Operation::AcquireClassic { ttl, .. } => match self.precedence {
                Precedence::Listed(_) => {
                    cmd.arg((script(Script::AcquireClassic), plain, ttl.as_millis(), "", "", entry))
                }
                // The key and its TTL in one step (`R2`).
                _ => cmd.arg(("SET", lock, &owner, "NX", "PX", ttl.as_millis())),
            },
            Operation::Confirm { counter, .. } => cmd.arg((script(Script::Confirm), fenced, counter, slot)),
            Operation::Extend { ttl, .. } => cmd.arg((script(Script::Extend), plain, ttl.as_millis())),
            Operation::Renew { ttl, .. } => cmd.arg((script(Script::Renew), fenced, ttl.as_millis())),
            // The script only checks if the TTL is 1.
            Operation::Check { .. } => cmd.arg((script(Script::Renew), fenced, 1)),
            Operation::Release { .. } => cmd.arg((script(Script::Release), plain, notice)),
            Operation::End { tombstone: Tombstone { ending, ttl, unless }, .. } => {
                cmd.arg(script(Script::End));
                if layout.is_fenced {
                    cmd.arg(fenced)
                } else {
                    cmd.arg(plain)
                };
                cmd.arg((notice, ttl.as_millis(), ending.as_str()));
                match unless {
                    Some(epoch) => cmd.arg(epoch),
                    None => cmd.arg(if layout.is_fenced { "always" } else { "classic" }),
                }
            }
            // A classic check reads the key with several plain commands.
            operation => unreachable!("no single command performs `{operation}`"),
        };
        cmd
    }

    /// Sends the request singly, outside the order of its pipeline.
    pub(super) async fn send_singly(
        &self,
        node: NodeId,
        connection: &Connection,
        with_text: bool,
    ) -> Result<Value, RedisError> {
        self.mark_unordered(node);
        let command = self.command(connection.info_access().is_denied_to_scripts(), with_text);
        connection.execute(&command.get_packed_command()).await
    }

    /// Decodes a reply. `None` if that needs another command. `again`: the request was resent.
    pub(super) fn read(&self, value: &Value, again: bool) -> Option<Answer> {
        let is_taken = *value == Value::Nil && self.is_acquisition();
        match self.operation {
            // An earlier grant or a rejoin has set the key. That is no vote.
            Operation::Restore { .. } if has_own_key(value) => {
                Some(Answer { reply: Reply::Unknown, ..granted(Vote::CLASSIC) })
            }
            _ if again && (is_taken || has_own_key(value)) => Some(Answer::lost_reply()),
            _ if is_taken || matches!(value, Value::ServerError(_)) => None,
            _ => Some(decode(&self.operation, value)),
        }
    }

    /// Decodes a reply, and sends any further commands that are needed.
    pub(super) async fn conclude(
        &self,
        (node, connection): (NodeId, &Connection),
        mut value: Value,
        again: bool,
    ) -> Result<Answer, Fault> {
        if let Some(answer) = self.read(&value, again) {
            return Ok(answer);
        }
        self.mark_unordered(node);
        // A restart or SCRIPT FLUSH empties the script cache (B74).
        if lacks_script(&value) {
            self.handshake_before_loading(node, connection).await?;
            value = self.send_singly(node, connection, true).await?;
        }
        match value.extract_error() {
            Err(error) if is_wrong_type(&error) => {
                Err(explain_wrong_type(connection, &self.keys, &error).await)?
            }
            // Have the key released, because the script may have set it before the denied command.
            Err(error) if self.is_acquisition() && is_denied_in_script(&error) => {
                Ok(Answer::voided(explain(&error, true)))
            }
            value => match self.read(&value?, again) {
                Some(answer) => Ok(answer),
                None => Ok(explain_refusal(connection, &self.keys).await?),
            },
        }
    }

    /// Performs the handshake before a script that votes is loaded (`R10`). A server that lacks the script
    /// may have restarted behind a proxy that kept the connection open.
    pub(super) async fn handshake_before_loading(
        &self,
        node: NodeId,
        connection: &Connection,
    ) -> Result<(), Fault> {
        if self.keys.layout.is_fenced && !matches!(self.operation, Operation::Release { .. }) {
            match handshake::perform(connection, &self.keys.layout, false, &node).await {
                // This error makes the next request repeat the node's own handshake, which may convert the record.
                Err(fault) if is_older_format(&fault) => {
                    return Err(NodeError::Other("the node record has not been converted yet".into()).into());
                }
                result => drop(result?),
            }
        }
        Ok(())
    }
}

/// An argument that is formatted straight into its command.
pub(super) struct DisplayArg<T>(pub(super) T);

impl<T: std::fmt::Display> ToRedisArgs for DisplayArg<T> {
    fn write_redis_args<W: ?Sized + RedisWrite>(&self, out: &mut W) {
        out.write_arg_fmt(&self.0);
    }
}
