//! One connection to a node, shared by all who ask it.
//!
//! Requests leave in the order in which they were queued, and their answers come in that order. All
//! that is queued at one moment leaves in one piece, and one task reads for all: with many locks at
//! once, this costs a third less than the connections of the client library. The library keeps the
//! rest: what commands and answers look like, and how to log in (see [`Dialer`](super::dialer::Dialer)).

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use redis::aio::ConnectionLike;
use redis::{Cmd, Parser, Pipeline, PushInfo, PushKind, RedisError, RedisFuture, ServerError, Value};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::Sleep;

use super::dialer::ByteStream;
use crate::backend::redlock::wire::handshake::Sight;
use crate::backend::topology::Replicas;
use crate::lease::clock::Clock;
use crate::proto::Timestamp;

/// Extensions of many locks leave together now and then. Their room is not kept.
const KEPT: usize = 64 * 1024;

/// With so many requests without an answer, the next ones leave together. With fewer, nobody waits.
const MANY: usize = 8;

/// At most so many replies are delivered at once. The requests that follow from them then leave, and the
/// node works on those while this process handles the remaining replies.
const WAVE: usize = 32;

/// So much is read at once.
const ROOM: usize = 8 * 1024;

/// Where requests are queued.
#[derive(Clone, Debug)]
pub(crate) struct Connection(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    clock: Arc<dyn Clock>,
    queue: Mutex<Queue>,
    superseded: AtomicBool,
    sight: Sight,
    /// Only where failovers are expected.
    replicas: Option<Replicas>,
}

#[derive(Debug, Default)]
struct Queue {
    /// Requests that have not left yet.
    unsent: Vec<u8>,
    /// The oldest first.
    waiting: VecDeque<Waiting>,
    /// Wakes the task of the connection, if that sleeps.
    pump: Option<Waker>,
    /// Why nobody asks here any more. Who has asked before may have an answer yet.
    end: Option<RedisError>,
}

/// A request without an answer.
#[derive(Debug)]
struct Waiting {
    /// `None` if nobody waits any more.
    told: Option<oneshot::Sender<Value>>,
    since: Timestamp,
}

impl Connection {
    /// A connection on this stream. `hear` receives what the node says unasked, and the end of the
    /// connection. Nobody waits longer than `stall` for an answer: then the node is taken for dead.
    pub(crate) fn new(
        stream: Box<dyn ByteStream>,
        clock: Arc<dyn Clock>,
        stall: Duration,
        replicas: Option<Replicas>,
        hear: impl Fn(PushInfo) + Send + 'static,
    ) -> (Self, Pump) {
        let (queue, superseded, sight) = Default::default();
        let connection = Self(Arc::new(Shared { clock, queue, superseded, sight, replicas }));
        let pump = Pump {
            connection: connection.clone(),
            stream,
            hear: Box::new(hear),
            writing: Vec::new(),
            written: 0,
            collecting: false,
            reading: vec![0; ROOM],
            parser: Parser::new(),
            replies: VecDeque::new(),
            stall,
            alarm: None,
        };
        (connection, pump)
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.queue().end.is_some()
    }

    /// Whether the server is a replica, or another has taken its place.
    pub(crate) fn is_superseded(&self) -> bool {
        self.0.superseded.load(Ordering::Relaxed) || self.replicas().is_some_and(Replicas::has_failed)
    }

    pub(crate) fn sight(&self) -> &Sight {
        &self.0.sight
    }

    pub(crate) fn replicas(&self) -> Option<&Replicas> {
        self.0.replicas.as_ref()
    }

    /// Nobody asks here any more.
    pub(crate) fn end(&self) {
        let mut queue = self.queue();
        queue.end.get_or_insert_with(closed);
        let pump = queue.pump.take();
        drop(queue);
        if let Some(pump) = pump {
            pump.wake();
        }
    }

    /// Sends one command, and waits for its answer. An error of the server is an answer, too.
    pub(crate) async fn ask(&self, command: &[u8]) -> Result<Value, RedisError> {
        self.queue_one(command).await.map_err(|_| self.reason())
    }

    fn queue_one(&self, command: &[u8]) -> oneshot::Receiver<Value> {
        let (told, answer) = oneshot::channel();
        self.send(command, [told]);
        answer
    }

    /// Sends several commands in one piece, and waits for all answers.
    pub(crate) async fn ask_all(&self, commands: &[u8], count: usize) -> Result<Vec<Value>, RedisError> {
        let (told, answers): (Vec<_>, Vec<_>) = (0..count).map(|_| oneshot::channel()).unzip();
        self.send(commands, told);
        let mut values = Vec::with_capacity(count);
        for answer in answers {
            values.push(answer.await.map_err(|_| self.reason())?);
        }
        Ok(values)
    }

    /// Hears these channels, or no longer.
    pub(crate) async fn subscribe(&self, channels: &[String]) -> Result<(), RedisError> {
        self.change("SUBSCRIBE", channels).await
    }

    pub(crate) async fn unsubscribe(&self, channels: &[String]) -> Result<(), RedisError> {
        self.change("UNSUBSCRIBE", channels).await
    }

    /// One command for each channel: so each has one answer, be it an error.
    async fn change(&self, name: &str, channels: &[String]) -> Result<(), RedisError> {
        let mut commands = Vec::new();
        channels.iter().for_each(|channel| redis::cmd(name).arg(channel).write_packed_command(&mut commands));
        for answer in self.ask_all(&commands, channels.len()).await? {
            answer.extract_error()?;
        }
        Ok(())
    }

    fn send(&self, commands: &[u8], answers: impl IntoIterator<Item = oneshot::Sender<Value>>) {
        let since = self.0.clock.now();
        let mut queue = self.queue();
        if queue.end.is_some() {
            return;
        }
        queue.unsent.extend_from_slice(commands);
        queue.waiting.extend(answers.into_iter().map(|told| Waiting { told: Some(told), since }));
        let pump = queue.pump.take();
        drop(queue);
        if let Some(pump) = pump {
            pump.wake();
        }
    }

    /// An answer goes to whoever waits for it, anything else to `hear`.
    fn take(&self, mut value: Value, hear: &(dyn Fn(PushInfo) + Send)) {
        if let Value::ServerError(error) = &value
            && let Some(transient) = self.note_failover(error)
        {
            value = transient;
        }
        match value {
            Value::Push { kind, data } if !is_reply(&kind) => hear(PushInfo { kind, data }),
            value => {
                let waiting = self.queue().waiting.pop_front();
                // Who has given up is not told.
                let _ = waiting.and_then(|waiting| waiting.told).map(|told| told.send(value));
            }
        }
    }

    /// Where failovers are expected, returns a transient error in place of one that would end the retries.
    fn note_failover(&self, error: &ServerError) -> Option<Value> {
        let (code, details) = (error.code(), error.details().unwrap_or_default());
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

    fn reason(&self) -> RedisError {
        self.queue().end.clone().unwrap_or_else(closed)
    }
}

/// For questions that the client library words and understands.
impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, cmd: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async move { self.ask(&cmd.get_packed_command()).await })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        Box::pin(async move {
            let mut values = self.ask_all(&pipeline.get_packed_pipeline(), offset + count).await?;
            Ok(values.split_off(offset))
        })
    }

    fn get_db(&self) -> i64 {
        0
    }
}

/// The task of a connection: writes, reads, and notices that it has ended.
pub(crate) struct Pump {
    connection: Connection,
    stream: Box<dyn ByteStream>,
    hear: Box<dyn Fn(PushInfo) + Send>,
    writing: Vec<u8>,
    /// So much of it has left.
    written: usize,
    /// What is queued leaves at the next turn of this task.
    collecting: bool,
    reading: Vec<u8>,
    parser: Parser,
    /// Read, and not yet delivered.
    replies: VecDeque<Value>,
    stall: Duration,
    /// One timer for all requests. It was set for an earlier one: to set it for each would cost more.
    alarm: Option<Pin<Box<Sleep>>>,
}

impl Future for Pump {
    type Output = ();

    /// Ends with the connection, when nobody waits for an answer any more.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match self.work(context) {
            Ok(()) => Poll::Pending,
            Err(end) => {
                self.deliver(usize::MAX);
                self.end(end);
                Poll::Ready(())
            }
        }
    }
}

impl Drop for Pump {
    /// Nobody waits for what will not come.
    fn drop(&mut self) {
        let mut queue = self.connection.queue();
        queue.end.get_or_insert_with(closed);
        // Whoever is woken asks why.
        let waiting = std::mem::take(&mut queue.waiting);
        drop(queue);
        drop(waiting);
    }
}

impl Pump {
    /// Does what can be done now. The error is the end of the connection.
    fn work(&mut self, context: &mut Context<'_>) -> Result<(), RedisError> {
        let reads = self.replies.is_empty();
        if reads {
            self.read(context)?;
            self.deliver(WAVE);
            self.write(context)?;
        } else {
            self.write(context)?;
            if !self.collecting {
                self.deliver(WAVE);
            }
        }
        if !reads || !self.replies.is_empty() {
            // Continues when a request is queued, or when the runtime has nothing else to do.
            let _ = std::pin::pin!(tokio::task::yield_now()).poll(context);
            return Ok(());
        }
        self.check_silence(context)?;
        let queue = self.connection.queue();
        let waits = queue.waiting.back().is_some_and(|last| last.told.is_some());
        queue.end.clone().filter(|_| !waits).map_or(Ok(()), Err)
    }

    fn deliver(&mut self, most: usize) {
        for value in self.replies.drain(..most.min(self.replies.len())) {
            self.connection.take(value, &self.hear);
        }
    }

    /// Told once, and before anybody finds the end and has the connection replaced.
    fn end(&self, reason: RedisError) {
        if !self.connection.has_ended() {
            (self.hear)(PushInfo { kind: PushKind::Disconnection, data: Vec::new() });
            self.connection.queue().end.get_or_insert(reason);
        }
    }

    fn write(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        loop {
            while self.written < self.writing.len() {
                let rest = &self.writing[self.written..];
                match Pin::new(&mut self.stream).poll_write(context, rest)? {
                    Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Poll::Ready(written) => self.written += written,
                    Poll::Pending => return Ok(()),
                }
            }
            if Pin::new(&mut self.stream).poll_flush(context)?.is_pending() {
                return Ok(());
            }
            self.writing.clear();
            self.writing.shrink_to(KEPT);
            self.written = 0;
            let mut queue = self.connection.queue();
            if queue.unsent.is_empty() {
                queue.pump = Some(context.waker().clone());
                return Ok(());
            }
            // Whoever is awake already may have something to send, too.
            self.collecting = !self.collecting && queue.waiting.len() >= MANY;
            if self.collecting {
                context.waker().wake_by_ref();
                return Ok(());
            }
            std::mem::swap(&mut queue.unsent, &mut self.writing);
        }
    }

    /// Takes what the node has said. The parser is asked only where something has arrived: each call
    /// costs time, also one without a result.
    fn read(&mut self, context: &mut Context<'_>) -> Result<(), RedisError> {
        loop {
            let mut buffer = ReadBuf::new(&mut self.reading);
            match Pin::new(&mut self.stream).poll_read(context, &mut buffer)? {
                Poll::Ready(()) if buffer.filled().is_empty() => {
                    return Err(io::Error::from(io::ErrorKind::BrokenPipe).into());
                }
                Poll::Ready(()) => {}
                Poll::Pending => return Ok(()),
            }
            let mut arrived = Arrived { bytes: buffer.filled(), all: false };
            loop {
                match self.parser.parse_value(&mut arrived) {
                    Ok(mut value) => {
                        strip_attributes(&mut value);
                        self.replies.push_back(value);
                    }
                    Err(_) if arrived.all => break,
                    Err(error) => return Err(error),
                }
            }
        }
    }

    /// Whoever has waited for too long is told so, and nobody else asks here. Those who asked later may
    /// have their answers yet: a node that stood still goes on where it was.
    fn check_silence(&mut self, context: &mut Context<'_>) -> Result<(), RedisError> {
        loop {
            if let Some(alarm) = &mut self.alarm {
                if alarm.as_mut().poll(context).is_pending() {
                    return Ok(());
                }
                self.alarm = None;
            }
            let now = self.connection.0.clock.now();
            let (mut given_up, mut left) = (Vec::new(), None);
            for waiting in self.connection.queue().waiting.iter_mut().filter(|waiting| waiting.told.is_some())
            {
                let waited = now.since(waiting.since);
                if waited < self.stall {
                    left = Some(self.stall - waited);
                    break;
                }
                given_up.extend(waiting.told.take());
            }
            if !given_up.is_empty() {
                let silence = format!("no response for {:?}", self.stall);
                self.end(io::Error::new(io::ErrorKind::TimedOut, silence).into());
            }
            let Some(left) = left else { return Ok(()) };
            self.alarm = Some(Box::pin(tokio::time::sleep(left)));
        }
    }
}

/// RESP3 allows metadata before a reply or any of its elements.
fn strip_attributes(value: &mut Value) {
    match value {
        Value::Attribute { data, .. } => {
            *value = std::mem::replace(&mut **data, Value::Nil);
            strip_attributes(value);
        }
        Value::Array(items) | Value::Set(items) | Value::Push { data: items, .. } => {
            items.iter_mut().for_each(strip_attributes);
        }
        Value::Map(pairs) => {
            pairs.iter_mut().flat_map(|(key, value)| [key, value]).for_each(strip_attributes)
        }
        _ => {}
    }
}

const fn is_reply(push: &PushKind) -> bool {
    matches!(push, PushKind::Subscribe | PushKind::Unsubscribe)
}

/// What has arrived. The parser keeps its place where that ends.
struct Arrived<'a> {
    bytes: &'a [u8],
    /// Everything was read.
    all: bool,
}

impl io::Read for Arrived<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.bytes.is_empty() {
            self.all = true;
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.bytes.read(bytes)
    }
}

fn closed() -> RedisError {
    io::Error::new(io::ErrorKind::BrokenPipe, "the connection was closed").into()
}

#[cfg(test)]
mod tests;
