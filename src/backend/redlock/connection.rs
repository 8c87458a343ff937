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
use redis::{Cmd, Parser, Pipeline, PushInfo, PushKind, RedisError, RedisFuture, Value};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::Sleep;

use super::dialer::ByteStream;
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
pub(super) struct Connection(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    clock: Arc<dyn Clock>,
    queue: Mutex<Queue>,
    read_only: AtomicBool,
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
    pub(super) fn new(
        stream: Box<dyn ByteStream>,
        clock: Arc<dyn Clock>,
        stall: Duration,
        hear: impl Fn(PushInfo) + Send + 'static,
    ) -> (Self, Pump) {
        let connection =
            Self(Arc::new(Shared { clock, queue: Mutex::default(), read_only: AtomicBool::new(false) }));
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

    pub(super) fn has_ended(&self) -> bool {
        self.queue().end.is_some()
    }

    /// Whether the server has refused a write because it is a replica.
    pub(super) fn is_read_only(&self) -> bool {
        self.0.read_only.load(Ordering::Relaxed)
    }

    /// Nobody asks here any more.
    pub(super) fn end(&self) {
        let mut queue = self.queue();
        queue.end.get_or_insert_with(closed);
        let pump = queue.pump.take();
        drop(queue);
        if let Some(pump) = pump {
            pump.wake();
        }
    }

    /// Sends one command, and waits for its answer. An error of the server is an answer, too.
    pub(super) async fn ask(&self, command: &[u8]) -> Result<Value, RedisError> {
        self.queue_one(command).await.map_err(|_| self.reason())
    }

    fn queue_one(&self, command: &[u8]) -> oneshot::Receiver<Value> {
        let (told, answer) = oneshot::channel();
        self.send(command, [told]);
        answer
    }

    /// Sends several commands in one piece, and waits for all answers.
    pub(super) async fn ask_all(&self, commands: &[u8], count: usize) -> Result<Vec<Value>, RedisError> {
        let (told, answers): (Vec<_>, Vec<_>) = (0..count).map(|_| oneshot::channel()).unzip();
        self.send(commands, told);
        let mut values = Vec::with_capacity(count);
        for answer in answers {
            values.push(answer.await.map_err(|_| self.reason())?);
        }
        Ok(values)
    }

    /// Hears these channels, or no longer.
    pub(super) async fn subscribe(&self, channels: &[String]) -> Result<(), RedisError> {
        self.change("SUBSCRIBE", channels).await
    }

    pub(super) async fn unsubscribe(&self, channels: &[String]) -> Result<(), RedisError> {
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
    fn take(&self, value: Value, hear: &(dyn Fn(PushInfo) + Send)) {
        // Before Redis 7, an error within a script has the code ERR and quotes its cause.
        if let Value::ServerError(error) = &value
            && (error.code() == "READONLY" || error.details().is_some_and(|text| text.contains("-READONLY")))
        {
            self.0.read_only.store(true, Ordering::Relaxed);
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
pub(super) struct Pump {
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
                let silence = format!("nothing for {:?}", self.stall);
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
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use redis::ErrorKind;

    use super::*;
    use crate::lease::clock::SystemClock;

    /// Tokio's clock, which is virtual in a paused runtime.
    #[derive(Debug)]
    struct RuntimeClock(tokio::time::Instant);

    impl Clock for RuntimeClock {
        fn now(&self) -> Timestamp {
            Timestamp::ORIGIN + self.0.elapsed()
        }

        fn unix_micros(&self) -> u64 {
            self.now().as_micros()
        }
    }

    /// The other end of a connection, and what was heard on it.
    fn connected(stall: Duration) -> (Connection, DuplexStream, Arc<Mutex<Vec<PushKind>>>) {
        let (ours, theirs) = duplex(64);
        let heard = Arc::<Mutex<Vec<_>>>::default();
        let hear = {
            let heard = Arc::clone(&heard);
            move |push: PushInfo| heard.lock().unwrap().push(push.kind)
        };
        #[expect(clippy::disallowed_methods, reason = "virtual time")]
        let clock = Arc::new(RuntimeClock(tokio::time::Instant::now()));
        let (connection, pump) = Connection::new(Box::new(ours), clock, stall, hear);
        tokio::spawn(pump);
        (connection, theirs, heard)
    }

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn answers_come_in_order_however_they_are_cut_and_whatever_is_said_between() {
        let (connection, mut node, heard) = connected(LONG);
        let asked = async {
            tokio::join!(connection.ask(b"one"), connection.ask_all(b"two,three", 2), connection.ask(b"four"))
        };
        let said = ":1\r\n>3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n$3\r\ntwo\r\n-NOPERM no\r\n%1\r\n+a\r\n:4\r\n";
        let answering = async {
            let mut read = [0; 16];
            node.read_exact(&mut read).await.unwrap();
            assert_eq!(&read, b"onetwo,threefour");
            for byte in said.bytes() {
                node.write_all(&[byte]).await.unwrap();
                tokio::task::yield_now().await;
            }
        };
        let ((one, two, four), ()) = tokio::join!(asked, answering);
        assert_eq!(one.unwrap(), Value::Int(1));
        let two = two.unwrap();
        assert_eq!(two[0], Value::BulkString(b"two".to_vec()));
        assert_eq!(two[1].clone().extract_error().unwrap_err().code(), Some("NOPERM"));
        assert_eq!(four.unwrap(), Value::Map(vec![(Value::SimpleString("a".to_owned()), Value::Int(4))]));
        assert_eq!(*heard.lock().unwrap(), [PushKind::Message]);
    }

    #[tokio::test]
    async fn attributes_are_skipped_before_pushes_replies_and_elements() {
        let (connection, mut node, heard) = connected(LONG);
        let reply = connection.queue_one(b"one");
        let said = "@>3\r\n+message\r\n+c\r\n+m\r\n@*2\r\n:1\r\n@:2\r\n".replace('@', "|1\r\n+ttl\r\n:9\r\n");
        node.write_all(said.as_bytes()).await.unwrap();
        assert_eq!(reply.await.unwrap(), Value::Array(vec![Value::Int(1), Value::Int(2)]));
        assert_eq!(*heard.lock().unwrap(), [PushKind::Message]);
    }

    /// Notes what is written in one piece, and answers nothing.
    struct Pieces(Arc<Mutex<Vec<Vec<u8>>>>);

    impl AsyncRead for Pieces {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }
    }

    impl AsyncWrite for Pieces {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            self.0.lock().unwrap().push(bytes.to_vec());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn where_many_are_at_work_the_next_requests_leave_together() {
        for (waiting, expected) in [(0, vec!["one", "two"]), (MANY, vec!["onetwo"])] {
            let pieces = Arc::<Mutex<Vec<_>>>::default();
            let stream = Box::new(Pieces(Arc::clone(&pieces)));
            let (connection, pump) = Connection::new(stream, Arc::<SystemClock>::default(), LONG, |_| {});
            tokio::spawn(pump);
            let _waiting: Vec<_> = (0..waiting).map(|_| connection.queue_one(b"w")).collect();
            while !connection.queue().unsent.is_empty() {
                tokio::task::yield_now().await;
            }
            pieces.lock().unwrap().clear();
            // The second is asked by a task that wakes after the one that writes.
            let asking = connection.clone();
            tokio::spawn(async move {
                drop(asking.queue_one(b"one"));
                tokio::spawn(async move { drop(asking.queue_one(b"two")) });
            });
            while pieces.lock().unwrap().concat() != b"onetwo" {
                tokio::task::yield_now().await;
            }
            let expected: Vec<_> = expected.iter().map(|piece| piece.as_bytes().to_vec()).collect();
            assert_eq!(*pieces.lock().unwrap(), expected, "{waiting} requests without an answer");
        }
    }

    #[tokio::test]
    async fn whoever_waits_is_told_why_nothing_comes() {
        let (connection, node, heard) = connected(LONG);
        drop(node);
        let closed = connection.ask(b"anything").await.unwrap_err();
        assert!(closed.is_connection_dropped() && connection.has_ended(), "{closed}");
        assert_eq!(*heard.lock().unwrap(), [PushKind::Disconnection]);

        let (connection, mut node, _) = connected(LONG);
        node.write_all(b"HTTP/1.1 400 Bad Request\r\n").await.unwrap();
        let strange = connection.ask(b"anything").await.unwrap_err();
        assert!(strange.kind() == ErrorKind::Parse && strange.is_unrecoverable_error(), "{strange}");

        let (connection, _node, _) = connected(Duration::from_millis(20));
        let (first, second) = tokio::join!(connection.ask(b"one"), connection.ask(b"two"));
        assert!(first.unwrap_err().is_timeout() && second.unwrap_err().is_timeout());
        assert!(connection.ask(b"three").await.unwrap_err().is_timeout(), "it is over");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_goes_on_answers_those_who_have_not_waited_for_long() {
        let (connection, mut node, heard) = connected(Duration::from_millis(300));
        let late = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            connection.ask(b"late").await
        };
        let standing = async {
            while !connection.has_ended() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            assert!(connection.ask(b"new").await.unwrap_err().is_timeout(), "nobody else asks here");
            node.write_all(b":1\r\n:2\r\n").await.unwrap();
            // The task ends when nobody waits.
            let mut read = Vec::new();
            node.read_to_end(&mut read).await.unwrap();
            assert_eq!(read, b"earlylate");
        };
        let (early, late, ()) = tokio::join!(connection.ask(b"early"), late, standing);
        assert!(early.unwrap_err().is_timeout());
        assert_eq!(late.unwrap(), Value::Int(2));
        assert_eq!(*heard.lock().unwrap(), [PushKind::Disconnection], "once");
    }
}
