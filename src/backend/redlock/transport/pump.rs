//! Moves the bytes of one connection. A pump has no task or timer of its own. Its host, usually the driver,
//! polls it.

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use redis::{PushInfo, PushKind, RedisError, Value};
use tokio::io::{AsyncReadExt, AsyncWrite};

use super::connection::{Connection, Queue, Recipient, Waiting, closed};
use super::resp::{self, Unparsed};
use crate::net::connector::ByteStream;
use crate::proto::Timestamp;

/// The largest buffer that is kept after a burst.
const MAX_IDLE_BUFFER: usize = 64 * 1024;

/// Bytes per read.
const READ_SIZE: usize = 8 * 1024;

pub(crate) struct Pump {
    connection: Connection,
    stream: Box<dyn ByteStream>,
    /// Receives published messages, and the end of the connection.
    on_push: Box<dyn Fn(PushInfo) + Send>,
    writing: Vec<u8>,
    /// How many bytes of `writing` have been sent.
    written: usize,
    reading: Vec<u8>,
    /// The replies to the commands queued with [`send`](Self::send), in order.
    pub(crate) replies: VecDeque<Result<Value, RedisError>>,
    /// A request that has waited so long ends the connection, unless the node is known to be slow.
    stall: Duration,
    deadline: Option<Timestamp>,
    is_over: bool,
}

impl Pump {
    pub(super) fn new(
        connection: Connection,
        stream: Box<dyn ByteStream>,
        stall: Duration,
        on_push: impl Fn(PushInfo) + Send + 'static,
    ) -> Self {
        Self {
            connection,
            stream,
            on_push: Box::new(on_push),
            writing: Vec::new(),
            written: 0,
            reading: Vec::new(),
            replies: VecDeque::new(),
            stall,
            deadline: None,
            is_over: false,
        }
    }

    pub(crate) const fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Queues `count` commands of the host. They leave with the next [`write`](Self::write).
    pub(crate) fn send(&mut self, commands: &[u8], count: usize, now: Timestamp) {
        let mut queue = self.connection.queue();
        queue.unsent.extend_from_slice(commands);
        let waiting = |_| Waiting { recipient: Some(Recipient::Host), since: now, patience: Duration::ZERO };
        queue.waiting.extend((0..count).map(waiting));
    }

    /// Reads and delivers whatever has arrived.
    pub(crate) fn read(&mut self, context: &mut Context<'_>) {
        if !self.is_over
            && let Err(error) = self.try_read(context)
        {
            self.fail(error);
        }
    }

    /// Writes whatever is queued.
    pub(crate) fn write(&mut self, context: &mut Context<'_>) {
        if let Err(error) = self.try_write(context) {
            self.fail(error.into());
        }
    }

    /// Serves the connection until `work` has finished. The caller bounds the wait.
    pub(super) async fn drive<T>(mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        std::future::poll_fn(|context| {
            self.read(context);
            let output = work.as_mut().poll(context);
            self.write(context);
            output
        })
        .await
    }

    /// As of the last write, when to call [`expire`](Self::expire).
    pub(crate) const fn deadline(&self) -> Option<Timestamp> {
        self.deadline
    }

    /// Whether the connection has ended, and the host has taken every reply.
    pub(crate) fn is_over(&self) -> bool {
        self.is_over && self.replies.is_empty()
    }

    /// Ends the connection if it has stalled, and fails the requests that have waited too long. The others may
    /// still be answered, because a node that was paused continues where it stopped.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        let stall = self.connection.silence_limit(self.stall);
        let mut queue = self.connection.queue();
        if next_deadline(&queue, stall).is_none_or(|deadline| now < deadline) {
            return;
        }
        let is_overdue = |waiting: &&mut Waiting| waiting.since + stall.max(waiting.patience) <= now;
        let overdue =
            queue.waiting.iter_mut().filter(is_overdue).filter_map(|waiting| waiting.recipient.take());
        let overdue: Vec<_> = overdue.collect();
        drop(queue);
        self.give_up(
            overdue,
            io::Error::new(io::ErrorKind::TimedOut, format!("no response for {stall:?}")).into(),
        );
    }

    fn fail(&mut self, reason: RedisError) {
        self.give_up([], reason.clone());
        let waiting = std::mem::take(&mut self.connection.queue().waiting);
        self.give_up(waiting.into_iter().filter_map(|waiting| waiting.recipient), reason);
        self.is_over = true;
        self.deadline = None;
    }

    fn give_up(&mut self, requests: impl IntoIterator<Item = Recipient>, reason: RedisError) {
        // Report the disconnection first, before a caller can notice it and reconnect.
        if !self.connection.has_ended() {
            (self.on_push)(PushInfo { kind: PushKind::Disconnection, data: Vec::new() });
            self.connection.queue().end.get_or_insert(reason);
        }
        // Other recipients see their channel close, and read the reason from the connection.
        let own = requests.into_iter().filter(|recipient| matches!(recipient, Recipient::Host));
        self.replies.extend(own.map(|_| Err(self.connection.reason())));
    }

    fn try_write(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        while !self.is_over {
            let mut queue = self.connection.queue();
            if self.writing.is_empty() {
                std::mem::swap(&mut queue.unsent, &mut self.writing);
            }
            self.deadline = next_deadline(&queue, self.connection.silence_limit(self.stall));
            self.is_over = queue.end.is_some() && self.deadline.is_none() && queue.patient_users == 0;
            queue.pump.get_or_insert_with(|| context.waker().clone());
            drop(queue);
            if self.writing.is_empty() {
                break;
            }
            while self.written < self.writing.len() {
                match Pin::new(&mut self.stream).poll_write(context, &self.writing[self.written..])? {
                    Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Poll::Ready(written) => self.written += written,
                    Poll::Pending => return Ok(()),
                }
            }
            if Pin::new(&mut self.stream).poll_flush(context)?.is_pending() {
                break;
            }
            self.writing.clear();
            self.writing.shrink_to(MAX_IDLE_BUFFER);
            self.written = 0;
        }
        Ok(())
    }

    fn try_read(&mut self, context: &mut Context<'_>) -> Result<(), RedisError> {
        let before = self.reading.len();
        let ended = loop {
            self.reading.reserve(READ_SIZE);
            match pin!(self.stream.read_buf(&mut self.reading)).poll(context) {
                Poll::Ready(Ok(0)) => break Err(io::ErrorKind::BrokenPipe.into()),
                Poll::Ready(Ok(_)) => {}
                Poll::Ready(Err(error)) => break Err(error),
                Poll::Pending if self.reading.len() == before => return Ok(()),
                Poll::Pending => break Ok(()),
            }
        };
        let now = self.connection.now();
        let mut rest = &self.reading[..];
        loop {
            match resp::parse(&mut rest) {
                Ok(value) => {
                    self.replies.extend(deliver(&self.connection, &self.on_push, value, now).map(Ok))
                }
                Err(Unparsed::Incomplete) => break,
                Err(Unparsed::Invalid(error)) => return Err(error),
            }
        }
        self.reading.drain(..self.reading.len() - rest.len());
        self.reading.shrink_to(MAX_IDLE_BUFFER.max(2 * self.reading.len()));
        Ok(ended?)
    }
}

impl Drop for Pump {
    fn drop(&mut self) {
        let mut queue = self.connection.queue();
        queue.end.get_or_insert_with(closed);
        queue.is_closed = true;
        let waiting = std::mem::take(&mut queue.waiting);
        // Unlock the queue first, because the callers that are woken next need to lock it.
        drop(queue);
        drop(waiting);
    }
}

/// When the connection stalls or, after its end, when the next request times out.
fn next_deadline(queue: &Queue, stall: Duration) -> Option<Timestamp> {
    let mut open = queue.waiting.iter().filter(|waiting| waiting.recipient.is_some());
    match queue.end {
        None => open.next().map(|waiting| waiting.since + stall),
        Some(_) => open.map(|waiting| waiting.since + stall.max(waiting.patience)).min(),
    }
}

/// Passes a value to its recipient, or returns it if that is the host.
fn deliver(
    connection: &Connection,
    on_push: &(dyn Fn(PushInfo) + Send),
    mut value: Value,
    now: Timestamp,
) -> Option<Value> {
    match value {
        Value::Push { kind, data } if !matches!(kind, PushKind::Subscribe | PushKind::Unsubscribe) => {
            on_push(PushInfo { kind, data });
            return None;
        }
        Value::ServerError(ref error) => value = connection.note_failover(error).unwrap_or(value),
        _ => {}
    }
    let Waiting { recipient, since, .. } = connection.queue().waiting.pop_front()?;
    connection.note_round_trip(now.since(since));
    let recipient = recipient?;
    connection.activity().note(since);
    match recipient {
        Recipient::Host => Some(value),
        Recipient::Caller(sender) => {
            let _ = sender.send(value);
            None
        }
    }
}

#[cfg(test)]
mod tests;
