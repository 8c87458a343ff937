//! One connection to a node, shared by all requests to it.
//!
//! Requests leave in the order in which they were queued, and their replies come in that order. The
//! connection's [`Pump`](super::Pump) moves the bytes. The client library encodes commands and logs in.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::Waker;
use std::time::Duration;

use redis::aio::ConnectionLike;
use redis::{Cmd, FromRedisValue, Pipeline, RedisError, RedisFuture, ServerError, ToRedisArgs, Value};
use tokio::sync::oneshot;

use super::info_access::InfoAccess;
use crate::lease::clock::Clock;
use crate::net::connect::{Activity, Peer, RoundTrip};
use crate::net::topology::Replicas;
use crate::proto::Timestamp;
use crate::proto::connection::servers::Identity;
use crate::sync::Mutex;

/// A handle on which requests are queued.
#[derive(Clone, Debug)]
pub(crate) struct Connection(Arc<Shared>, Option<Arc<Patience>>);

/// Keeps the connection open for the handles that wait for slow replies, also after it has been replaced.
#[derive(Debug)]
struct Patience {
    limit: Duration,
    shared: Arc<Shared>,
}

impl Drop for Patience {
    fn drop(&mut self) {
        let mut queue = self.shared.queue.lock();
        queue.patient_users -= 1;
        wake(queue);
    }
}

#[derive(Debug)]
struct Shared {
    clock: Arc<dyn Clock>,
    queue: Mutex<Queue>,
    superseded: AtomicBool,
    identity: Mutex<Identity>,
    /// Whether `identity` counts, for reading without its lock.
    counts: AtomicBool,
    peer: Peer,
    /// When the latest request with a reply was sent.
    activity: Activity,
    round_trip: RoundTrip,
    info_access: Mutex<InfoAccess>,
    /// `None` unless failovers are expected.
    replicas: Option<Replicas>,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// Requests that have not left yet.
    pub(super) unsent: Vec<u8>,
    pub(super) waiting: VecDeque<Waiting>,
    /// Wakes the task that runs the pump.
    pub(super) pump: Option<Waker>,
    /// Why the connection accepts no more requests. Earlier ones may still be answered.
    pub(super) end: Option<RedisError>,
    /// How many users may still add requests after the end.
    pub(super) patient_users: usize,
    /// The pump is gone, so no request can be answered.
    pub(super) is_closed: bool,
}

/// A request without a reply.
#[derive(Debug)]
pub(super) struct Waiting {
    /// `None` once the request has timed out.
    pub(super) recipient: Option<Recipient>,
    /// When it was queued.
    pub(super) since: Timestamp,
    /// How long it waits at least, even if the connection counts as stalled.
    pub(super) patience: Duration,
}

#[derive(Debug)]
pub(super) enum Recipient {
    Caller(oneshot::Sender<Value>),
    /// The task that runs the pump.
    Host,
}

impl Connection {
    pub(super) fn new(clock: Arc<dyn Clock>, peer: Peer, replicas: Option<Replicas>) -> Self {
        let (queue, superseded, identity, counts, round_trip, info_access) = Default::default();
        let shared = Shared {
            activity: Activity::new(clock.now()),
            clock,
            queue,
            superseded,
            identity,
            counts,
            peer,
            round_trip,
            info_access,
            replicas,
        };
        Self(Arc::new(shared), None)
    }

    /// A handle whose requests wait for `limit`. A stalled connection is replaced as early as ever, but it
    /// goes on serving this handle.
    pub(super) fn with_patience(&self, limit: Duration) -> Self {
        self.queue().patient_users += 1;
        Self(Arc::clone(&self.0), Some(Arc::new(Patience { limit, shared: Arc::clone(&self.0) })))
    }

    pub(super) fn note_round_trip(&self, round_trip: Duration) {
        self.0.round_trip.note(round_trip);
    }

    /// After how long a silence the connection counts as dead.
    pub(super) fn silence_limit(&self, limit: Duration) -> Duration {
        limit.max(self.0.round_trip.allowance())
    }

    pub(super) fn now(&self) -> Timestamp {
        self.0.clock.now()
    }

    pub(super) fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.queue.lock()
    }

    pub(super) fn activity(&self) -> &Activity {
        &self.0.activity
    }

    /// Returns once a request has had no reply for `limit`. An extension takes several requests, and the connection
    /// can die after any of their replies.
    pub(super) async fn silent_for(&self, limit: Duration) {
        let mut left = limit;
        while !left.is_zero() {
            tokio::time::sleep(left).await;
            let now = self.now();
            let oldest = self.queue().waiting.front().map_or(now, |waiting| waiting.since);
            left = (oldest + limit).since(now);
        }
    }

    pub(crate) fn peer(&self) -> &Peer {
        &self.0.peer
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.queue().end.is_some()
    }

    /// Whether the server is a replica, or another has taken its place.
    pub(crate) fn is_superseded(&self) -> bool {
        self.0.superseded.load(Ordering::Relaxed)
            || self.0.peer.has_moved()
            || self.replicas().is_some_and(Replicas::has_failed)
    }

    /// Marks the connection for replacement after a short delay, by when its address may lead to another
    /// server.
    pub(crate) fn supersede(&self) {
        self.0.superseded.store(true, Ordering::Relaxed);
    }

    pub(crate) fn set_identity(&self, identity: Identity) {
        let mut known = self.0.identity.lock();
        *known = identity;
        self.0.counts.store(identity.counts(), Ordering::SeqCst);
    }

    pub(crate) fn identity(&self) -> Identity {
        *self.0.identity.lock()
    }

    pub(crate) fn counts(&self) -> bool {
        self.0.counts.load(Ordering::SeqCst)
    }

    pub(crate) fn info_access(&self) -> MutexGuard<'_, InfoAccess> {
        self.0.info_access.lock()
    }

    pub(crate) fn replicas(&self) -> Option<&Replicas> {
        self.0.replicas.as_ref()
    }

    /// Stops accepting requests.
    pub(crate) fn end(&self) {
        let mut queue = self.queue();
        queue.end.get_or_insert_with(closed);
        wake(queue);
    }

    /// Sends one encoded command, and waits for the reply. A server error is returned as a value.
    pub(crate) async fn execute(&self, command: &[u8]) -> Result<Value, RedisError> {
        self.queue_one(command).await.map_err(|_| self.reason())
    }

    pub(super) fn queue_one(&self, command: &[u8]) -> oneshot::Receiver<Value> {
        let (sender, answer) = oneshot::channel();
        self.enqueue(command, [sender]);
        answer
    }

    /// Sends several commands in one piece, and waits for all answers.
    pub(crate) async fn execute_all(&self, commands: &[u8], count: usize) -> Result<Vec<Value>, RedisError> {
        let (sender, answers): (Vec<_>, Vec<_>) = (0..count).map(|_| oneshot::channel()).unzip();
        self.enqueue(commands, sender);
        let mut values = Vec::with_capacity(count);
        for answer in answers {
            values.push(answer.await.map_err(|_| self.reason())?);
        }
        Ok(values)
    }

    /// Sends the command `name` once for each key. An error of the server is that key's answer.
    pub(crate) async fn execute_each(&self, name: &str, keys: &[String]) -> Result<Vec<Value>, RedisError> {
        let mut commands = Vec::new();
        keys.iter().for_each(|key| redis::cmd(name).arg(key).write_packed_command(&mut commands));
        self.execute_all(&commands, keys.len()).await
    }

    /// Encodes and sends a command. A server error is returned as `Err`.
    pub(crate) async fn query<T: FromRedisValue>(
        &self,
        arguments: impl ToRedisArgs,
    ) -> Result<T, RedisError> {
        let command = Cmd::new().arg(arguments).get_packed_command();
        Ok(redis::from_redis_value(self.execute(&command).await?.extract_error()?)?)
    }

    fn enqueue(&self, commands: &[u8], answers: impl IntoIterator<Item = oneshot::Sender<Value>>) {
        let since = self.now();
        let patience = self.1.as_ref().map_or(Duration::ZERO, |patience| patience.limit);
        let waiting = |sender| Waiting { recipient: Some(Recipient::Caller(sender)), since, patience };
        // Without an identity, the request may depend on a handshake that the end has dropped.
        let outlasts_end = self.1.is_some() && self.identity() != Identity::Unknown;
        let mut queue = self.queue();
        if queue.end.is_none() || (outlasts_end && !queue.is_closed) {
            queue.unsent.extend_from_slice(commands);
            queue.waiting.extend(answers.into_iter().map(waiting));
            wake(queue);
        }
    }

    /// Where failovers are expected, returns a transient error in place of one that would end the retries.
    pub(super) fn note_failover(&self, error: &ServerError) -> Option<Value> {
        let code = error.code();
        let details = error.details().unwrap_or_default();
        // Before Redis 7, an error within a script has the code ERR and quotes its cause.
        let demoted = code == "READONLY" || details.contains("-READONLY");
        self.0.superseded.fetch_or(demoted, Ordering::Relaxed);
        let group = self.replicas().filter(|replicas| demoted || replicas.has_group())?;
        self.0.superseded.fetch_or(group.has_group() && code == "MOVED", Ordering::Relaxed);
        if !demoted && !matches!(code, "MOVED" | "ASK" | "TRYAGAIN" | "CLUSTERDOWN") {
            return None;
        }
        let line = format!("-TRYAGAIN a failover or a slot migration is under way ({code})\r\n");
        redis::parse_redis_value(line.as_bytes()).ok()
    }

    pub(super) fn reason(&self) -> RedisError {
        self.queue().end.clone().unwrap_or_else(closed)
    }
}

/// Lets the client library encode commands and parse replies on this connection.
impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, cmd: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async move { self.execute(&cmd.get_packed_command()).await })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        Box::pin(async move {
            let mut values = self.execute_all(&pipeline.get_packed_pipeline(), offset + count).await?;
            Ok(values.split_off(offset))
        })
    }

    fn get_db(&self) -> i64 {
        0
    }
}

fn wake(mut queue: MutexGuard<'_, Queue>) {
    let pump = queue.pump.take();
    drop(queue);
    pump.into_iter().for_each(Waker::wake);
}

pub(super) fn closed() -> RedisError {
    io::Error::new(io::ErrorKind::BrokenPipe, "the connection was closed").into()
}
